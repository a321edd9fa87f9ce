//! How to reach the cluster, and how to be a node.

use std::path::PathBuf;
use std::time::Duration;

use common::cli::Connection;
use common::options::duration;
use raft::Client;

use crate::cli::failure::Failure;

/// The options of a node.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Serve {
    /// The id of this node.
    #[arg(long)]
    pub(crate) id: u32,

    /// The address to listen on. The default is the address of this node among the members.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,

    /// Where to keep the log and the state.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data: PathBuf,

    /// Serve `/health`, `/ready` and `/metrics` here, over HTTP.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,

    /// Wait until this node is added to a cluster under this address, instead of starting a new cluster.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Option<String>,

    /// Vouch that this founder has never run with another directory, where the other nodes cannot confirm it. Give it for one
    /// start only: on a node that has lost its data, it can lose acknowledged writes.
    #[arg(long)]
    pub(crate) first_start: bool,

    /// How often the leader sends heartbeats.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "100ms")]
    pub(crate) heartbeat: Duration,

    /// The least time that a follower waits for the leader before it starts an election.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "1s")]
    pub(crate) election_timeout: Duration,

    /// How many client calls may be in progress at the same time.
    #[arg(long, value_name = "NUMBER", default_value_t = 4096)]
    pub(crate) max_calls: usize,

    /// Compact the log after this number of entries.
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000)]
    pub(crate) compact_every: u64,

    /// Stop when stdin closes: a node of `local` must not outlive it.
    #[arg(long, hide = true)]
    pub(crate) until_stdin_closes: bool,
}

/// Creates a client for the nodes in `connection`.
pub(crate) fn new_client(connection: &Connection) -> Result<Client, Failure> {
    if connection.nodes.is_empty() {
        return Err(Failure::Usage("no nodes: set --nodes 1=host:port,.. or RAFT_NODES".into()));
    }

    let client = Client::builder()
        .nodes(connection.nodes.clone())
        .timeout(connection.timeout)
        .connections(connection.options()?)
        .build()?;
    Ok(client)
}

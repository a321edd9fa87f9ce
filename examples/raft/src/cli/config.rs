//! Options for the `serve` command, and client construction.

use std::path::PathBuf;
use std::time::Duration;

use common::cli::{Connection, Exposure};
use common::options::duration;
use raft::Client;

use crate::cli::failure::Failure;

/// Options for the `serve` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Serve {
    /// The id of this node.
    #[arg(long)]
    pub(crate) id: u32,

    /// The address to listen on. Defaults to this node's address in the member list.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,

    #[command(flatten)]
    pub(crate) exposure: Exposure,

    /// Where to keep the log and the state.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data: PathBuf,

    /// Serve `/health`, `/ready`, `/live` and `/metrics` over HTTP on this address.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,

    /// Wait to be added to an existing cluster instead of starting a new one. The value is this node's
    /// address. The node accepts only the cluster that --nodes or --cluster-id names.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Option<String>,

    /// How often the leader sends heartbeats.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "100ms")]
    pub(crate) heartbeat: Duration,

    /// The minimum time that a follower waits for the leader before it starts an election.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "1s")]
    pub(crate) election_timeout: Duration,

    /// How many client calls may be in progress at the same time.
    #[arg(long, value_name = "NUMBER", default_value_t = 4096)]
    pub(crate) max_calls: usize,

    /// Compact the log after this many entries.
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000)]
    pub(crate) compact_every: u64,

    /// Stop when stdin closes, so that a node started by `local` does not outlive its parent.
    #[arg(long, hide = true)]
    pub(crate) until_stdin_closes: bool,
}

/// Creates a client for the nodes in `connection`.
pub(crate) fn new_client(connection: &Connection) -> Result<Client, Failure> {
    if connection.nodes.is_empty() {
        return Err(Failure::Usage("no nodes specified: set --nodes 1=host:port,... or RAFT_NODES".into()));
    }

    let client = Client::builder()
        .nodes(connection.nodes.clone())
        .timeout(connection.timeout)
        .connections(connection.options()?)
        .build()?;
    Ok(client)
}

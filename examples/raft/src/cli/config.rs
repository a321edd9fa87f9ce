//! The `serve` command, and client construction.

use common::cli::{Connection, SetupError};
use raft::program::{self, NodeOptions};
use raft::{Client, NoApplication, Node, Options};

use crate::cli::failure::Failure;

/// Options for the `serve` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Serve {
    #[command(flatten)]
    node: NodeOptions,

    /// How many client calls may be in progress at the same time.
    #[arg(long, value_name = "NUMBER", default_value_t = 4096)]
    pub(crate) max_calls: usize,

    /// Compact the log after this many entries.
    #[arg(long, value_name = "NUMBER", default_value_t = 10_000)]
    pub(crate) compact_every: u64,
}

impl Serve {
    /// Runs a node until the process is asked to stop or the node fails, for example because of a disk error.
    pub(crate) async fn run(&self, connection: &Connection) -> Result<(), SetupError> {
        let start = async |mut options: Options, storage, connect| {
            options.call_timeout = connection.timeout;
            options.max_calls = self.max_calls;
            options.compact_every = self.compact_every;
            options.keep_entries = options.keep_entries.min(self.compact_every);
            Node::start(options, storage, connect, NoApplication).await
        };
        program::serve(&self.node, connection, "RAFT", start).await
    }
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

//! The `serve` command, which runs a node in this process.

use common::cli::{Connection, SetupError};
use gorums::ServerBuilder;
use raft::program::{self, Served};
use raft::{Extras, Node};
use tso::{Defect, Options, TsoNode};

use crate::cli::args::Serve;

/// Runs a node until the process is asked to stop or the node fails, for example because of a disk error.
pub(crate) async fn run(options: &Serve, connection: &Connection) -> Result<(), SetupError> {
    let oracle = Options { max_ahead: options.max_ahead, ..Options::default() };
    let defect = options.below_the_floor.then_some(Defect::BelowTheFloor);

    let start = async |raft, storage, connect| {
        let node = TsoNode::start(raft, storage, connect, oracle, defect).await;
        node.map(|node| Oracle { node, allows_faults: options.allow_faults })
    };
    program::serve(&options.node, connection, "TSO", start).await
}

struct Oracle {
    node: TsoNode,
    allows_faults: bool,
}

impl Served for Oracle {
    fn node(&self) -> &Node {
        self.node.raft()
    }

    fn add_services(&self, server: ServerBuilder, certified: bool) -> ServerBuilder {
        self.node.add_services(server, certified, self.allows_faults)
    }

    fn extras(&self) -> Extras {
        let [for_metrics, for_health] = [self.node.clone(), self.node.clone()];
        Extras {
            metrics: Box::new(move || for_metrics.metrics()),
            serving: Box::new(move || for_health.is_serving()),
        }
    }

    async fn shutdown(&self) {
        self.node.shutdown().await;
    }
}

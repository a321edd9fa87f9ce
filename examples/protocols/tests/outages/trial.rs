//! Runs a recipe with large values and permanent errors.

use std::time::Duration;

use gorums::testing::Cluster;
use gorums::{Configuration, NodeId, Server};
use protocols::batch::{Shard, TableServer};
use test_support::{MIB, MS};
use tokio::time::timeout;

use crate::harness::Outcome;
use crate::register::{Memory, RegisterServer, Value, value};

/// The bandwidth of each link. At this rate, a large value takes about 2 s to arrive.
const BITS_PER_SECOND: u64 = 12_000_000;
/// The virtual time after which a recipe counts as stuck.
const PATIENCE: Duration = Duration::from_secs(600);

/// The conditions under which a recipe runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// Values are large, but fit into a message.
    Large,
    /// Values exceed `max_message_size`.
    TooLarge,
    /// Values are large, and node 3 answers with a permanent error.
    OneRefuses,
    /// All nodes answer with a permanent error.
    AllRefuse,
}

impl Trial {
    /// Returns a value of this trial's size.
    pub fn value(self) -> Value {
        value(&"x".repeat(if self == Self::TooLarge { 5 * MIB } else { 3 * MIB }), 1)
    }

    async fn cluster(self, size: u32) -> Cluster {
        // A server without the services rejects every call with `Unimplemented`.
        let server = move |id: NodeId| match (self, id.get()) {
            (Self::AllRefuse, _) | (Self::OneRefuses, 3) => Server::builder(),
            _ => Server::builder()
                .add_service(RegisterServer::new(Memory::default()))
                .add_service(TableServer::new(Shard::default())),
        };
        let cluster = Cluster::in_memory(size, server).await;

        for id in 1..=size {
            cluster.faults(id).set_link(MS, BITS_PER_SECOND);
        }
        cluster
    }
}

/// Runs a recipe against `size` nodes, once per trial. The recipe must succeed if it can, and otherwise
/// return an error that names the cause.
pub async fn each(size: u32, recipe: impl AsyncFn(Configuration, Trial) -> Outcome) {
    for (trial, cause) in [
        (Trial::Large, None),
        (Trial::OneRefuses, None),
        (Trial::TooLarge, Some("max_message_size")),
        (Trial::AllRefuse, Some("Unimplemented")),
    ] {
        let mut cluster = trial.cluster(size).await;
        let result = timeout(PATIENCE, recipe(cluster.configuration(), trial)).await;

        match (result.expect("the recipe is stuck"), cause) {
            (Ok(()), None) => {}
            (Err(error), Some(cause)) if format!("{error:#}").contains(cause) => {}
            (result, _) => panic!("{trial:?}: {result:?}"),
        }
    }
}

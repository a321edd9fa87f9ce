//! The type configuration for openraft, the consensus engine.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias::{
    CommittedLeaderIdOf, EntryOf, EntryPayloadOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf,
};
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use serde::{Deserialize, Serialize};

use crate::proto::{self, Outcome, command, operation};

/// A node id, in the range that gorums allows: 1 to 2^20 - 1.
pub type Id = u32;

openraft::declare_raft_types!(
    /// This crate's openraft types. Election timeouts are drawn from a seeded generator, so that simulations
    /// are reproducible.
    pub Types:
        D = proto::Command,
        R = Applied,
        NodeId = Id,
        Node = proto::Member,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, Id>,
        AsyncRuntime = DeterministicRng<TokioRuntime>,
);

pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type Entry = EntryOf<Types>;
pub(crate) type Payload = EntryPayloadOf<Types>;
pub(crate) type Membership = openraft::Membership<Id, proto::Member>;
pub(crate) type StoredMembership = StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = SnapshotMetaOf<Types>;

/// Builds a log id from a term and an index.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderIdOf::<Types>::new(term), index)
}

/// Returns the term of the leader that proposed `entry`.
pub(crate) fn term_of(entry: LogId) -> u64 {
    **entry.committed_leader_id()
}

/// The result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Applied {
    /// The entry has no result to report.
    Nothing,
    /// The outcome of each operation in a batch, in order.
    Batch(Vec<Outcome>),
    /// The application's reply.
    Application(#[serde(with = "crate::as_protobuf")] Bytes),
}

impl fmt::Display for proto::Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            Some(command::Kind::Batch(batch)) => write!(f, "{} operations", batch.operations.len()),
            Some(command::Kind::Application(command)) => {
                write!(f, "{} bytes of application data", command.len())
            }
            None => f.write_str("nothing"),
        }
    }
}

impl From<proto::Put> for operation::Change {
    fn from(put: proto::Put) -> Self {
        Self::Put(put)
    }
}

impl From<proto::Delete> for operation::Change {
    fn from(delete: proto::Delete) -> Self {
        Self::Delete(delete)
    }
}

impl From<proto::CompareAndSwap> for operation::Change {
    fn from(swap: proto::CompareAndSwap) -> Self {
        Self::CompareAndSwap(swap)
    }
}

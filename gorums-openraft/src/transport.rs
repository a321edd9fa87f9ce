//! The [`Transport`] trait, which sends messages to one peer.

use std::time::Duration;

use gorums::{CallOptions, ErrorClass, NodeError, NodeErrorKind};
use openraft::RaftTypeConfig;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};

/// Sends openraft's messages to one peer through your own gorums service.
///
/// Implement it to choose the wire format, and pass it to [`Network::new`](crate::Network::new). Each method
/// converts its request, makes the call with [`Call::options`], and converts errors with [`rpc_error`]. The
/// append handler must use [`in_turn`](crate::in_turn). Turn [admission
/// control](gorums::ConfigurationBuilder::admission_control) off, or it may reject heartbeats.
///
/// # Cancel safety
///
/// Any of the futures may be dropped before it completes.
pub trait Transport<C: RaftTypeConfig>: Send + Sync + 'static {
    /// The state machine's snapshot data.
    type SnapshotData: Send + 'static;

    /// An entry's approximate size on the wire, in bytes.
    fn entry_size(&self, entry: &C::Entry) -> usize;

    /// The maximum total size of an append's entries in bytes, capped at 1 MiB. A larger entry is sent alone.
    fn max_append_size(&self) -> usize {
        usize::MAX
    }

    /// Sends entries, or a heartbeat. Start the call before you await anything else, so that appends keep
    /// their order.
    fn append(
        &self,
        request: AppendEntriesRequest<C>,
        call: Call,
    ) -> impl Future<Output = Result<AppendResult<C>, RPCError<C>>> + Send;

    /// Requests a vote.
    fn vote(
        &self,
        request: VoteRequest<C>,
        call: Call,
    ) -> impl Future<Output = Result<VoteResponse<C>, RPCError<C>>> + Send;

    /// Asks whether the peer would grant its vote.
    fn pre_vote(
        &self,
        request: VoteRequest<C>,
        call: Call,
    ) -> impl Future<Output = Result<VoteResponse<C>, RPCError<C>>> + Send;

    /// Announces a leadership transfer.
    fn transfer_leader(
        &self,
        request: TransferLeaderRequest<C>,
        call: Call,
    ) -> impl Future<Output = Result<TransferLeaderResponse<C>, RPCError<C>>> + Send;

    /// Sends a snapshot, and waits until the peer has installed it or reported a higher vote. The timeout in
    /// `call` is sized for one chunk, not the whole snapshot. Return an error if the transfer stalls, because
    /// openraft does not time it out.
    fn snapshot(
        &self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, Self::SnapshotData>,
        call: Call,
    ) -> impl Future<Output = Result<SnapshotResponse<C>, RPCError<C>>> + Send;
}

/// A message's lane and timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call {
    /// The lane that carries the message.
    pub lane: Lane,
    /// How long to wait for the reply.
    pub timeout: Duration,
}

impl Call {
    /// Returns the order key and timeout as gorums call options.
    pub fn options(self) -> CallOptions {
        CallOptions::new().order_key(self.lane.order_key()).timeout(self.timeout)
    }
}

/// A class of messages with its own queue and stream, so that other classes cannot block it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Lane {
    /// Heartbeats, votes and leadership transfers.
    Control,
    /// Log entries.
    Log,
    /// Snapshots.
    Snapshot,
}

impl Lane {
    /// The [order key](CallOptions::order_key): 0, 1 or 2. Other keys are free for your own calls.
    pub const fn order_key(self) -> u8 {
        self as u8
    }
}

/// Converts a call error for openraft, which retries immediately after a transient error other than
/// `Unavailable`, and otherwise backs off.
pub fn rpc_error<C: RaftTypeConfig>(error: &NodeError) -> RPCError<C> {
    if error.class() == ErrorClass::Transient && !matches!(error.kind(), NodeErrorKind::Unavailable) {
        NetworkError::new(error).into()
    } else {
        Unreachable::new(error).into()
    }
}

//! Sends one group's calls to one peer.

use std::marker::PhantomData;
use std::sync::Arc;

use futures_util::future::ready;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use gorums::wire::FrameError;
use gorums::{Code, Method, NodeError, NodeTarget};
use openraft::RaftTypeConfig;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};

use super::connections::Connection;
use super::quarantine::Quarantine;
use super::route::Route;
use super::snapshot::SnapshotData;
use super::wire::{Chunk, GroupId, RaftMethods, Recipient, SnapshotPart};
use super::{append, packing};
use crate::transport::{Call, Transport, rpc_error};

/// Chunks are large enough to make the per-message overhead negligible, but small enough not to starve other
/// lanes.
const CHUNK_SIZE: usize = 256 << 10;

/// The transport used by [`Groups`](crate::Groups). `D` is the snapshot data type.
#[derive(Debug)]
pub struct GroupTransport<C: RaftTypeConfig, D> {
    route: Route,
    quarantine: Arc<Quarantine<C>>,
    to: Recipient<C>,
    snapshot_data: PhantomData<fn(D)>,
}

impl<C: RaftTypeConfig, D> GroupTransport<C, D> {
    pub(super) fn new(
        route: Route,
        quarantine: Arc<Quarantine<C>>,
        group: GroupId,
        target: C::NodeId,
    ) -> Self {
        Self { route, quarantine, to: Recipient { group, node: target }, snapshot_data: PhantomData }
    }

    async fn rpc<Request, Reply>(
        &self,
        method: &'static Method<(Recipient<C>, Request), Reply>,
        request: impl Into<Request>,
        call: Call,
    ) -> Result<Reply, RPCError<C>> {
        let connection = self.route.connection()?;
        let rpc = NodeTarget::rpc(&connection.node, method, (self.to.clone(), request.into()));
        rpc.options(connection.options(call)).await.map_err(|error| rpc_error(&error))
    }
}

impl<C: RaftTypeConfig, D: SnapshotData> Transport<C> for GroupTransport<C, D> {
    type SnapshotData = D;

    fn entry_size(&self, entry: &C::Entry) -> usize {
        packing::size(entry)
    }

    fn max_append_size(&self) -> usize {
        self.route.last().safe_size()
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
        call: Call,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let packed = self.quarantine.pack(&request)?;
        let previous = request.prev_log_id.clone();
        let last = request.last_log_id();

        let reply = append::send(&*self.route.connection()?, &self.to, request, packed, call).await?;
        Ok(reply.into_result(previous, last)?)
    }

    async fn vote(&self, request: VoteRequest<C>, call: Call) -> Result<VoteResponse<C>, RPCError<C>> {
        self.quarantine.check_vote(&request)?;

        if request.leadership_transfer_from.is_some() {
            self.rpc(RaftMethods::TRANSFER_VOTE, request, call).await
        } else {
            self.rpc(RaftMethods::VOTE, request, call).await
        }
    }

    async fn pre_vote(&self, request: VoteRequest<C>, call: Call) -> Result<VoteResponse<C>, RPCError<C>> {
        self.quarantine.check_vote(&request)?;
        self.rpc(RaftMethods::PRE_VOTE, request, call).await
    }

    async fn transfer_leader(
        &self,
        request: TransferLeaderRequest<C>,
        call: Call,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        self.rpc(RaftMethods::TRANSFER_LEADER, request, call).await
    }

    async fn snapshot(
        &self,
        vote: VoteOf<C>,
        snapshot: SnapshotOf<C, D>,
        call: Call,
    ) -> Result<SnapshotResponse<C>, RPCError<C>> {
        let connection = self.route.connection()?;
        let header = SnapshotPart::header(self.to.clone(), vote, snapshot.meta);
        let header = header.map_err(|error| Unreachable::new(&error))?;
        let size = chunk_size(&connection);

        let split = move |data| stream::iter(Chunk::split(data, size).map(SnapshotPart::Chunk).map(Ok));
        let chunks = snapshot.snapshot.into_chunks().map_ok(split).try_flatten();
        let parts = stream::once(ready(Ok::<_, std::io::Error>(header))).chain(chunks);

        let upload = NodeTarget::upload(&connection.node, RaftMethods::<C>::SNAPSHOT, parts);
        // Use no timeout, because none suits every snapshot size. Keepalive detects a dead peer, and the
        // peer fails a transfer that stalls.
        match upload.options(connection.options(call)).no_timeout().await {
            Ok(vote) => Ok(SnapshotResponse::new(vote)),
            Err(error) if is_too_long(&error) => Err(shorten(&connection, size, &error)),
            Err(error) => {
                if error.code() == Some(Code::DeadlineExceeded) {
                    tracing::warn!("sending the snapshot again: {error}");
                }
                Err(rpc_error(&error))
            }
        }
    }
}

/// Returns the chunk size for uploads on this connection.
pub(super) fn chunk_size(connection: &Connection) -> usize {
    CHUNK_SIZE.min(connection.safe_size())
}

/// Returns whether a request or an upload chunk exceeded `max_message_size` at either end.
pub(super) fn is_too_long(error: &NodeError) -> bool {
    matches!(error.code(), Some(Code::OutOfRange | Code::DataLoss))
        || matches!(error.find_source(), Some(FrameError::TooLong { .. }))
}

/// Lowers the message size limit after a message was too long. If the limit changed, the returned error makes
/// openraft retry immediately.
pub(super) fn shorten<C: RaftTypeConfig>(
    connection: &Connection,
    size: usize,
    error: &NodeError,
) -> RPCError<C> {
    if connection.record_too_long(size) { NetworkError::new(error).into() } else { rpc_error(error) }
}

//! The calls of one group to one peer.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use gorums::{Method, Node, NodeTarget};
use openraft::RaftTypeConfig;
use openraft::errors::RPCError;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};

use super::snapshot::SnapshotData;
use super::wire::{Chunk, GroupId, RaftMethods, Recipient, Shared, SnapshotPart};
use crate::transport::{Call, Transport, rpc_error};

const CHUNK_SIZE: usize = 256 << 10;

/// The transport of [`Groups`](crate::Groups), for snapshot data `D`.
#[derive(Debug)]
pub struct GroupTransport<C: RaftTypeConfig, D> {
    node: Arc<Node>,
    to: Recipient<C>,
    snapshot_data: PhantomData<fn(D)>,
}

impl<C: RaftTypeConfig, D> GroupTransport<C, D> {
    pub(super) fn new(node: Arc<Node>, group: GroupId, target: C::NodeId) -> Self {
        Self { node, to: Recipient { group, node: target }, snapshot_data: PhantomData }
    }

    async fn rpc<Request, Reply>(
        &self,
        method: &'static Method<(Recipient<C>, Request), Reply>,
        request: Request,
        call: Call,
    ) -> Result<Reply, RPCError<C>> {
        let rpc = NodeTarget::rpc(&*self.node, method, (self.to.clone(), request));
        rpc.options(call.options()).await.map_err(|error| rpc_error(&error))
    }
}

impl<C: RaftTypeConfig, D: SnapshotData> Transport<C> for GroupTransport<C, D> {
    type SnapshotData = D;

    fn entry_size(&self, entry: &C::Entry) -> usize {
        // If the entry cannot be encoded, its append says why.
        postcard::experimental::serialized_size(entry).unwrap_or(0)
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
        call: Call,
    ) -> Result<AppendEntriesResponse<C>, RPCError<C>> {
        self.rpc(RaftMethods::APPEND, Shared(Arc::new(request)), call).await
    }

    async fn vote(&self, request: VoteRequest<C>, call: Call) -> Result<VoteResponse<C>, RPCError<C>> {
        self.rpc(RaftMethods::VOTE, request, call).await
    }

    async fn pre_vote(&self, request: VoteRequest<C>, call: Call) -> Result<VoteResponse<C>, RPCError<C>> {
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
        let header = SnapshotPart::Header {
            to: self.to.clone(),
            vote,
            last_log_id: snapshot.meta.last_log_id,
            last_membership: snapshot.meta.last_membership,
        };
        let chunks = snapshot.snapshot.into_chunks().map_ok(pieces).try_flatten();
        let parts = stream::once(ready(Ok(header))).chain(chunks);
        let upload = NodeTarget::upload(&*self.node, RaftMethods::<C>::SNAPSHOT, parts);
        // No timeout fits every size, and a retry would start over. Keepalive detects a dead peer.
        let vote = upload.order_key(call.lane.order_key()).no_timeout().await;
        vote.map(SnapshotResponse::new).map_err(|error| rpc_error(&error))
    }
}

/// Cuts data of any length into messages.
fn pieces<C: RaftTypeConfig>(data: Bytes) -> impl Stream<Item = std::io::Result<SnapshotPart<C>>> {
    stream::iter((0..data.len()).step_by(CHUNK_SIZE).map(move |start| {
        Ok(SnapshotPart::Chunk(Chunk(data.slice(start..data.len().min(start + CHUNK_SIZE)))))
    }))
}

//! Routes messages from peers to the replicas in this process.
//!
//! No handler holds its turn while waiting, and each rpc ends when its caller gives up. A stalled group
//! therefore cannot block a lane or fill it with handlers.

use std::collections::HashMap;
use std::fmt::Display;
use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use futures_util::StreamExt;
use gorums::{ClusterId, Code, Methods, Requests, ServerContext, Service, Status};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::type_config::alias::VoteOf;
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{Raft, RaftTypeConfig};
use tokio::sync::Notify;

use super::changed::ChangedEntries;
use super::cluster;
use super::snapshot::SnapshotData;
use super::stall::StallTimeout;
use super::wire::{AppendReply, GroupId, PackedAppend, RaftMethods, Recipient, SnapshotPart};
use crate::turn::in_turn;

pub(super) struct RaftService<R>(pub(super) Arc<R>);

impl<C: RaftTypeConfig, SM: RaftStateMachine<C, SnapshotData: SnapshotData>> Service
    for RaftService<Replicas<C, SM>>
{
    const NAME: &'static str = "openraft.Raft";

    fn register(self, methods: &mut Methods) {
        let replicas = &self.0;

        methods.two_way(RaftMethods::<C>::APPEND, replicas, |replicas, ctx, (to, request)| async move {
            let request =
                Arc::into_inner(request.0).ok_or_else(|| Status::internal("the append was not encoded"))?;
            replicas.append(&ctx, &to, request).await
        });
        methods.two_way(
            RaftMethods::<C>::APPEND_PACKED,
            replicas,
            |replicas, ctx, (to, packed)| async move { replicas.append_packed(&ctx, &to, packed).await },
        );
        methods.upload(RaftMethods::<C>::APPEND_LONG, replicas, |replicas, ctx, mut chunks| async move {
            let mut bytes = Vec::new();
            while let Some(chunk) = chunks.message().await? {
                bytes.extend_from_slice(&chunk.0);
            }
            let (to, packed): (_, PackedAppend<C>) =
                postcard::from_bytes(&bytes).map_err(|error| undecodable(format_args!("{error:?}")))?;
            drop(bytes);
            replicas.append_packed(&ctx, &to, packed).await
        });

        methods.two_way(RaftMethods::<C>::VOTE, replicas, |replicas, ctx, (to, request)| async move {
            let replica = replicas.find(&ctx, &to)?;
            answer(&ctx, &to, replica.raft.vote(request.into())).await
        });
        methods.two_way(RaftMethods::<C>::PRE_VOTE, replicas, |replicas, ctx, (to, request)| async move {
            let replica = replicas.find(&ctx, &to)?;
            answer(&ctx, &to, replica.raft.pre_vote(request.into())).await
        });
        methods.two_way(
            RaftMethods::<C>::TRANSFER_VOTE,
            replicas,
            |replicas, ctx, (to, request)| async move {
                answer(&ctx, &to, replicas.find(&ctx, &to)?.raft.vote(request)).await
            },
        );

        methods.two_way(
            RaftMethods::<C>::TRANSFER_LEADER,
            replicas,
            |replicas, ctx, (to, request)| async move {
                answer(&ctx, &to, replicas.find(&ctx, &to)?.raft.handle_transfer_leader(request)).await
            },
        );

        methods.upload(RaftMethods::<C>::SNAPSHOT, replicas, |replicas, ctx, parts| async move {
            replicas.install(&ctx, parts).await
        });
    }
}

/// This process's replica of one group.
pub(super) struct Replica<C: RaftTypeConfig, SM: RaftStateMachine<C, SnapshotData: SnapshotData>> {
    pub(super) raft: Raft<C, SM>,
    pub(super) destination: <SM::SnapshotData as SnapshotData>::Destination,
    pub(super) changed: ChangedEntries,
    pub(super) stall_timeout: StallTimeout,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C, SnapshotData: SnapshotData>> Replica<C, SM> {
    /// Receives the chunks that follow a snapshot's header.
    async fn receive_snapshot(
        &self,
        group: GroupId,
        parts: Requests<SnapshotPart<C>>,
    ) -> Result<SM::SnapshotData, Status> {
        let progress = Notify::new();
        let chunks = parts.into_stream().inspect(|_| progress.notify_one()).map(|part| match part {
            Ok(SnapshotPart::Chunk(chunk)) => Ok(chunk.0),
            Ok(_) => Err(io::Error::other("the stream contains a second header")),
            Err(status) => Err(io::Error::other(status)),
        });

        let receiving = SM::SnapshotData::from_chunks(&self.destination, chunks);
        let configured = self.raft.config().install_snapshot_timeout();
        let received = self.stall_timeout.watch(configured, &progress, receiving).await.map_err(|limit| {
            let message = format!(
                "a snapshot of group {group} made no progress for {limit:?}: check the leader's \
                 `into_chunks`, the link, and the follower's `from_chunks`"
            );
            tracing::warn!("{message}");
            Status::deadline_exceeded(message)
        })?;

        received.map_err(|error| {
            // Preserve the status code, which tells the sender whether a chunk was too long.
            let code =
                error.get_ref().and_then(|cause| cause.downcast_ref()).map_or(Code::Internal, Status::code);
            Status::new(code, format!("could not receive a snapshot of group {group}: {error}"))
        })
    }
}

pub(super) struct Replicas<C: RaftTypeConfig, SM: RaftStateMachine<C, SnapshotData: SnapshotData>> {
    cluster: ClusterId,
    /// The Raft groups in this process.
    by_group: RwLock<HashMap<GroupId, Arc<Replica<C, SM>>>>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C, SnapshotData: SnapshotData>> Replicas<C, SM> {
    pub(super) fn new(cluster: ClusterId) -> Self {
        Self { cluster, by_group: RwLock::default() }
    }

    pub(super) fn insert(&self, group: GroupId, replica: Replica<C, SM>) -> Option<Arc<Replica<C, SM>>> {
        self.by_group.write().unwrap_or_else(PoisonError::into_inner).insert(group, Arc::new(replica))
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<Replica<C, SM>>> {
        self.by_group.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    pub(super) fn remove(&self, group: GroupId) -> Option<Arc<Replica<C, SM>>> {
        self.by_group.write().unwrap_or_else(PoisonError::into_inner).remove(&group)
    }

    /// Looks up a node in a group's current membership.
    pub(super) fn member(&self, group: GroupId, id: &C::NodeId) -> Option<C::Node> {
        let metrics = self.get(group)?.raft.server_metrics();
        metrics.borrow_watched().membership_config.get_node(id).cloned()
    }

    /// Returns the replica that a request is meant for, or fails if it has reached the wrong process.
    fn find(&self, ctx: &ServerContext, to: &Recipient<C>) -> Result<Arc<Replica<C, SM>>, Status> {
        cluster::check(self.cluster, ctx)?;

        let Recipient { group, node } = to;
        let replica = self.get(*group).ok_or_else(|| {
            Status::not_found(format!("this process has no group {group}: add it with `Groups::insert`"))
        })?;

        let local = replica.raft.node_id();
        if local != node {
            return Err(Status::failed_precondition(format!(
                "this is node {local} of group {group}, not node {node}: correct the address in the membership"
            )));
        }
        Ok(replica)
    }

    async fn append_packed(
        &self,
        ctx: &ServerContext,
        to: &Recipient<C>,
        packed: PackedAppend<C>,
    ) -> Result<AppendReply<C>, Status> {
        let request = packed.unpack(to.group, &self.find(ctx, to)?.changed).map_err(undecodable)?;
        self.append(ctx, to, request).await
    }

    async fn append(
        &self,
        ctx: &ServerContext,
        to: &Recipient<C>,
        request: AppendEntriesRequest<C>,
    ) -> Result<AppendReply<C>, Status> {
        if !is_well_formed(&request) {
            let group = to.group;
            return Err(Status::invalid_argument(format!(
                "an append for group {group} is not from an elected leader, or its entries are not \
                 consecutive"
            )));
        }

        let last = request.last_log_id();
        let reply = answer(ctx, to, in_turn(ctx, self.find(ctx, to)?.raft.append_entries(request))).await?;
        Ok(AppendReply::new(reply, last.as_ref()))
    }

    async fn install(
        &self,
        ctx: &ServerContext,
        mut parts: Requests<SnapshotPart<C>>,
    ) -> Result<VoteOf<C>, Status> {
        let header = match parts.message().await? {
            Some(SnapshotPart::PackedHeader(packed)) => Some(packed.unpack().map_err(undecodable)?),
            first => first,
        };
        let Some(SnapshotPart::Header { to, vote, last_log_id, last_membership }) = header else {
            return Err(Status::invalid_argument("a snapshot must begin with its header"));
        };

        if !vote.is_committed() {
            return Err(Status::invalid_argument(format!(
                "a snapshot for group {} is not from an elected leader",
                to.group
            )));
        }

        let replica = self.find(ctx, &to)?;
        let local_vote = replica.raft.metrics().borrow_watched().vote.clone();
        // If the sender is a deposed leader, reply now so that it does not send the rest of the snapshot.
        if local_vote.leader_id().term() > vote.leader_id().term() {
            return Ok(local_vote);
        }

        let data = replica.receive_snapshot(to.group, parts).await?;
        let snapshot = Snapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: data };
        Ok(answer(ctx, &to, replica.raft.install_full_snapshot(vote, snapshot)).await?.vote)
    }
}

fn undecodable(reason: impl Display) -> Status {
    Status::invalid_argument(format!(
        "could not decode the request: {reason}; do all nodes have the same types?"
    ))
}

/// Checks what openraft assumes about an append: it comes from an elected leader, and its log ids increase
/// without gaps.
fn is_well_formed<C: RaftTypeConfig>(request: &AppendEntriesRequest<C>) -> bool {
    let mut previous = request.prev_log_id.clone();
    request.vote.is_committed()
        && request.entries.iter().map(|entry| Some(entry.log_id())).all(|id| {
            let next = previous.as_ref().map_or(Some(0), |previous| previous.index().checked_add(1));
            let follows = id > previous && id.as_ref().map(openraft::LogId::index) == next;
            previous = id;
            follows
        })
}

/// Waits for a replica's answer, or until the caller gives up.
async fn answer<C: RaftTypeConfig, T>(
    ctx: &ServerContext,
    to: &Recipient<C>,
    work: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, Status> {
    let group = to.group;
    tokio::select! {
        biased;
        result = work => result.map_err(|error| Status::failed_precondition(format!("group {group} has stopped: {error}"))),
        () = ctx.cancelled() => Err(Status::deadline_exceeded(format!("group {group} did not answer in time"))),
    }
}

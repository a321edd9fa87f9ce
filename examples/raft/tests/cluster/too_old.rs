//! A node whose release is too old for a rolling upgrade is refused before it can diverge.

use std::sync::{Arc, Mutex};

use gorums::{Server, ServerContext, Status};
use raft::proto::{
    AppendReply, AppendRequest, Appended, Entry, Peer, PeerServer, SnapshotChunk, SnapshotReply,
    TransferReply, TransferRequest, VoteReply, VoteRequest, append_reply, entry,
};
use raft::testing::{Cluster, Links};
use test_support::Log;
use tokio::time::{sleep, timeout};
use tracing::Level;

use crate::common::SECOND;

/// Accepts every append, without reporting an election timeout.
struct OldPeer(Arc<Mutex<Vec<Entry>>>);

impl Peer for OldPeer {
    async fn append(&self, _: &ServerContext, request: AppendRequest) -> Result<AppendReply, Status> {
        self.0.lock().unwrap().extend(request.entries);
        let result = Some(append_reply::Result::Success(Appended::default()));
        Ok(AppendReply { result, ..AppendReply::default() })
    }

    async fn request_vote(&self, _: &ServerContext, _: VoteRequest) -> Result<VoteReply, Status> {
        Err(Status::unavailable("a learner does not vote"))
    }

    async fn install_snapshot(&self, _: &ServerContext, _: SnapshotChunk) -> Result<SnapshotReply, Status> {
        Err(Status::unavailable("the log has not been compacted"))
    }

    async fn transfer_leader(&self, _: &ServerContext, _: TransferRequest) -> Result<TransferReply, Status> {
        Err(Status::unavailable("a learner cannot lead"))
    }
}

#[tokio::test(start_paused = true)]
async fn leader_names_the_upgrade_step_and_does_not_send_the_cluster_id() {
    let (log, _guard) = Log::capture(Level::ERROR);
    let cluster = Cluster::builder(1).spare(1).start().await;
    let received = Arc::<Mutex<Vec<Entry>>>::default();
    // Old releases never state that they have no cluster id, and neither does a server that may learn one.
    let (_cluster_id, unknown) = tokio::sync::watch::channel(None);
    let server =
        Server::builder().cluster_id_from(unknown).add_service(PeerServer::new(OldPeer(received.clone())));
    tokio::spawn(server.serve_with_incoming(cluster.links().listen(2)));

    timeout(SECOND, cluster.node(1).add_learner(2, Links::address(2))).await.unwrap_err();
    cluster.client_of([1]).put("key", "value").await.unwrap();
    sleep(30 * SECOND).await;

    let errors = log.take_lines("upgrade it to 0.2.0 first");
    assert_eq!(errors.len(), 2, "expected one for the heartbeats and one for the entries");

    // The assignment of the cluster id is the first command in the log.
    let is_command = |entry: &Entry| matches!(entry.payload, Some(entry::Payload::Command(_)));
    assert!(!received.lock().unwrap().iter().any(is_command));
    cluster.finish().await;
}

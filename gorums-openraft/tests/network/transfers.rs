//! Only a leadership transfer from the current leader overrides a voter's lease.

use std::sync::{Arc, Mutex};

use gorums::{Next, ServerCall};
use openraft::RaftNetworkFactory;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, VoteRequest};

use crate::cluster::{Cluster, Groups, member};
use crate::pipeline::append;
use crate::store::{Store, Vote};
use crate::{MS, SECOND};

/// Returns whether node 2 votes for a candidate in `term` while node 1 holds its lease for term 5. The
/// request claims a leadership transfer from `leader`, if given.
async fn grants(groups: &Groups, term: u64, leader: Option<Vote>) -> bool {
    let mut client = groups.network(7).new_client(2, &member(2)).await;
    let option = RPCOption::new(SECOND);

    let heartbeat =
        AppendEntriesRequest { vote: Vote::new_committed(5, 1), prev_log_id: None, ..append(0, 0) };
    assert!(client.append_entries(heartbeat, option.clone()).await.unwrap().is_ok());
    tokio::time::sleep(10 * MS).await;

    let request =
        VoteRequest { leadership_transfer_from: leader, ..VoteRequest::new(Vote::new(term, 3), None) };
    client.vote(request, option).await.unwrap().vote_granted
}

#[tokio::test(start_paused = true)]
async fn only_transfer_from_current_leader_overrides_lease() {
    let methods = Arc::new(Mutex::new(Vec::new()));
    let cluster = Cluster::with(
        |_, server| {
            let methods = methods.clone();
            server.interceptor(move |call: ServerCall, next: Next| {
                methods.lock().unwrap().push(call.method());
                next.run(call)
            })
        },
        |_, builder| builder,
    );
    let _voter = cluster.replica(7, 2, Store::default()).await;

    assert!(!grants(cluster.groups(1), 6, None).await);
    assert!(!grants(cluster.groups(1), 6, Some(Vote::new_committed(4, 1))).await);
    assert!(grants(cluster.groups(1), 6, Some(Vote::new_committed(5, 1))).await);

    methods.lock().unwrap().retain(|method| method.ends_with("Vote"));
    assert_eq!(
        *methods.lock().unwrap(),
        ["openraft.Raft.Vote", "openraft.Raft.TransferVote", "openraft.Raft.TransferVote"]
    );
}

//! Tests specific to stable openraft. Also provides shims for the reply types of openraft's alpha release,
//! which the other tests use.

use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, stream};
use gorums::testing::Traffic;
use gorums::{Next, ServerCall};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
pub(crate) use openraft::raft::{AppendResult as AppendReply, StreamAppendError};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{RaftNetworkFactory, RaftTypeConfig};
use tokio::time::Instant;

use crate::cluster::{Cluster, Groups, Replica, config, member};
use crate::pipeline::{append, log_id};
use crate::releases::serve_as_release;
use crate::store::{Store, Types, Vote};
use crate::{MS, SECOND};

#[derive(Clone)]
pub(crate) enum AppendEntriesResponse<C: RaftTypeConfig> {
    Success,
    PartialSuccess(Option<LogIdOf<C>>),
    Conflict,
    HigherVote(VoteOf<C>),
}

impl AppendEntriesResponse<Types> {
    pub(crate) fn to(&self, request: &AppendEntriesRequest<Types>) -> AppendReply<Types> {
        match *self {
            Self::Success => Ok(request.last_log_id()),
            Self::PartialSuccess(matching) => Ok(matching),
            Self::Conflict => {
                Err(AppendError::Conflict { log_id: request.prev_log_id.unwrap_or(log_id(0)), hint: None })
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

pub(crate) trait Outcome {
    fn is_success(&self) -> bool;
    fn is_conflict(&self) -> bool;
}

impl Outcome for AppendReply<Types> {
    fn is_success(&self) -> bool {
        self.is_ok()
    }

    fn is_conflict(&self) -> bool {
        matches!(self, Err(AppendError::Conflict { .. }))
    }
}

/// Returns whether node 2 votes for a candidate in `term` while node 1 holds its lease for term 5. The
/// request claims a leadership transfer from `leader`, if given.
async fn grants(groups: &Groups, term: u64, leader: Option<Vote>) -> bool {
    let mut client = groups.network(7).new_client(2, &member(2)).await;
    let option = RPCOption::new(SECOND);

    let heartbeat =
        AppendEntriesRequest { vote: Vote::new_committed(5, 1), prev_log_id: None, ..append(0, 0) };
    assert!(client.append_entries(heartbeat, option.clone()).await.unwrap().is_success());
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

#[tokio::test(start_paused = true)]
async fn alpha_transfer_flag_overrides_lease_only_in_next_term() {
    let network = gorums::testing::Network::new();
    let serving = Groups::new(|node| node.addr.clone());
    // The relay has only the alpha's methods, so the caller falls back to the alpha's transfer flag.
    let _relay = serve_as_release(&network, 2, &serving);
    let _voter = Replica::start(&serving, 7, 2, config(), Store::default()).await;
    let calling = Groups::with_connections(|node| node.addr.clone(), move |b| b.connector(network.clone()));

    assert!(!grants(&calling, 6, None).await);
    assert!(!grants(&calling, 5, Some(Vote::new_committed(4, 1))).await);
    assert!(grants(&calling, 6, Some(Vote::new_committed(5, 1))).await);
}

/// The streams must time out on their own. Stable openraft never drops a stream to a silent peer, and sends
/// no further heartbeat until the previous one has ended.
#[tokio::test(start_paused = true)]
async fn streams_to_silent_peer_time_out() {
    let cluster = Cluster::new();
    let _peer = cluster.replica(7, 2, Store::default()).await;
    let mut network = cluster.groups(1).network(7).append_timeout(2 * SECOND);
    let option = RPCOption::new(SECOND);
    let mut heartbeats = network.new_heartbeat_client(2, &member(2)).await;
    let log = network.new_client(2, &member(2)).await;

    _ = heartbeats.append_entries(append(0, 0), option.clone()).await.unwrap();
    cluster.link(1, 2).set_both(Traffic::Delay(600 * SECOND));

    for (mut client, limit) in [(heartbeats, option.soft_ttl()), (log, 2 * SECOND)] {
        let begun = Instant::now();
        let results = client.stream_append(stream::iter([append(0, 0)]), option.clone()).await.unwrap();
        assert!(matches!(results.collect::<Vec<_>>().await[..], [Err(_)]));
        assert!((limit..limit + 10 * MS).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    }
}

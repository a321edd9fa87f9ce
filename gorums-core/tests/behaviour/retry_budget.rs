//! Failover rounds respect the retry budget, so that they do not multiply the load on an overloaded node.

use futures_util::future::join_all;
use gorums_core::testing::Cluster;
use gorums_core::{NodeError, NodeId, Retry, Server, Status};
use tokio::time::{Instant, sleep};

use crate::common::{MS, SECOND, spawn};

const LEADER: u32 = 1;
const CALLS: usize = 20;
/// The number of retries allowed: the budget's initial balance, plus one for every ten calls.
const BUDGET: usize = 10 + CALLS / 10;

#[gorums_macros::service(crate = "::gorums_core")]
trait Log {
    #[rpc]
    async fn append(&self) -> Result<(), Status>;
}

/// A replica that rejects every request. The leader does some work first, which makes other requests wait for
/// their turn.
struct Replica(NodeId);

impl Log for Replica {
    async fn append(&self) -> Result<(), Status> {
        if self.0 != LEADER {
            return Err(Status::failed_precondition("not the leader"));
        }
        sleep(50 * MS).await;
        Err(Status::resource_exhausted("too many entries"))
    }
}

#[tokio::test(start_paused = true)]
async fn retry_budget_limits_failover_rounds_at_overloaded_leader() {
    let mut cluster =
        Cluster::in_memory(3, |id| Server::builder().add_service(LogServer::new(Replica(id)))).await;
    let nodes = cluster.configuration();

    let leader = nodes.node(LEADER).unwrap().clone();
    let flood = spawn(async move {
        loop {
            spawn(leader.append().timeout(SECOND).essential(true));
            sleep(25 * MS).await;
        }
    });
    sleep(5 * SECOND).await;

    let count_leader_answers = async || {
        let mut answers = 0;
        let hint = |error: &NodeError| {
            answers += usize::from(error.node() == LEADER);
            None
        };
        let append = nodes.node(LEADER).unwrap().append().timeout(60 * SECOND);
        append.retry(Retry::until_deadline().rounds()).failover_with(&nodes, hint).await.unwrap_err();
        answers
    };

    let start = Instant::now();
    let answers: usize = join_all((0..CALLS).map(|_| count_leader_answers())).await.into_iter().sum();

    assert!((CALLS + 1..=CALLS + BUDGET).contains(&answers), "{answers}");
    assert!(start.elapsed() < 10 * SECOND, "the calls should not keep retrying the followers");
    flood.abort();
}

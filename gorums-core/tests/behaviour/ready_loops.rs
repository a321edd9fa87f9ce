//! A loop lets other tasks run even if every future that it awaits is immediately ready. See `cooperation`
//! for loops of failing calls.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, pending};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, Node, Requests, Server, ServerContext, Status, Updates};
use tokio::time::sleep;

use crate::common::spawn;

/// Several times the budget that Tokio gives a task.
const ROUNDS: usize = 600;

#[gorums_macros::service(crate = "::gorums_core")]
trait Feed {
    #[quorumcall]
    async fn ping(&self) -> Result<(), Status>;
    #[multicast]
    async fn note(&self);
    #[quorumcall(stream)]
    async fn count(&self, updates: Updates<u64>) -> Result<(), Status>;
    /// Keeps reading after the requests have ended, and returns whether another task ran in the meantime.
    #[quorumcall(upload)]
    async fn read_on(&self, chunks: Requests<u64>) -> Result<bool, Status>;
}

impl Feed for () {
    async fn ping(&self) -> Result<(), Status> {
        Ok(())
    }

    async fn note(&self) {}

    async fn count(&self, mut updates: Updates<u64>) -> Result<(), Status> {
        for number in 0..ROUNDS as u64 {
            updates.send(number).await?;
        }
        Ok(())
    }

    async fn read_on(&self, mut chunks: Requests<u64>) -> Result<bool, Status> {
        chunks.message().await?;

        let other = spawn(async {});
        for _ in 0..ROUNDS {
            chunks.message().await?;
        }
        Ok(other.is_finished())
    }
}

/// Returns whether another task on this thread gets to run during `work`.
async fn yields<T>(work: impl IntoFuture<Output = T>) -> bool {
    let other = spawn(async {});
    work.await;
    other.is_finished()
}

/// Returns whether another task on this thread gets to run while `round` is called in a loop.
async fn loop_yields<T>(mut round: impl AsyncFnMut() -> T) -> bool {
    yields(async {
        for _ in 0..ROUNDS {
            round().await;
        }
    })
    .await
}

/// Waits until the replies to `sent` have arrived, and then returns it.
async fn answered<T>(sent: T) -> T {
    sleep(Duration::from_secs(1)).await;
    sent
}

fn assert_all_yield(loops: &[(&str, bool)]) {
    let greedy: Vec<_> = loops.iter().filter(|(_, has_yielded)| !has_yielded).map(|(name, _)| name).collect();
    assert!(greedy.is_empty(), "these loops never yield: {greedy:?}");
}

async fn serve() -> (Cluster, Configuration) {
    let mut cluster = Cluster::in_memory(1, |_| Server::builder().add_service(FeedServer::new(()))).await;
    let nodes = cluster.configuration();
    nodes.ping().all().await.unwrap();
    (cluster, nodes)
}

#[tokio::test(start_paused = true)]
async fn reading_buffered_replies_yields() {
    let (_cluster, nodes) = serve().await;
    let stream = || FeedClient::count(&nodes);
    let node = &nodes.nodes()[0];

    let rpcs = RefCell::new(answered((0..ROUNDS).map(|_| node.ping().send()).collect::<Vec<_>>()).await);
    let calls = RefCell::new(answered((0..ROUNDS).map(|_| nodes.ping().send()).collect::<Vec<_>>()).await);
    let next_rpc = || rpcs.borrow_mut().pop().unwrap();
    let next_call = || calls.borrow_mut().pop().unwrap();

    assert_all_yield(&[
        ("rpcs", loop_yields(async || next_rpc().await.unwrap()).await),
        ("quorum calls", loop_yields(async || next_call().all().await.unwrap()).await),
        ("stream", yields(answered(stream().send()).await.count()).await),
        ("successes", yields(answered(stream().send()).await.successes().count()).await),
        ("first_n", yields(answered(stream().send()).await.first_n(ROUNDS)).await),
        ("correctable", yields(answered(stream().send()).await.correctable(ROUNDS).done()).await),
    ]);
}

#[tokio::test(start_paused = true)]
async fn loop_over_ready_futures_lets_other_tasks_run() {
    let (cluster, nodes) = serve().await;
    let none = nodes.take(0);
    let server = cluster.server(1).unwrap();

    let mut correctable = nodes.ping().send().correctable(1);
    correctable.done().await.unwrap();
    let mut ended = nodes.ping().send();
    (&mut ended).count().await;
    let each = || nodes.each(|_: Node| async { Ok::<_, Status>(()) });
    let ((), mut stragglers) = each().all().with_stragglers().await.unwrap();
    let context = gorums_core::testing::TestContext::new();
    context.cancel();

    assert_all_yield(&[
        ("a quorum of none", loop_yields(async || nodes.ping().threshold(0).await).await),
        ("a multicast to none", loop_yields(async || none.note().all().await).await),
        ("queued for none", loop_yields(async || none.note().queued().await).await),
        (
            "a skipped multicast",
            loop_yields(async || nodes.note().map_request(|(), _| None).all().await).await,
        ),
        ("each", loop_yields(async || each().all().await.unwrap()).await),
        ("its stragglers", loop_yields(async || stragglers.next().await).await),
        ("a reached level", loop_yields(async || correctable.done().await.is_ok()).await),
        ("ended replies", loop_yields(async || ended.next().await).await),
        ("ended requests", nodes.read_on(futures_util::stream::empty::<u64>()).all().await.unwrap()),
        ("a past cancellation", loop_yields(async || ServerContext::cancelled(&context).await).await),
        ("wait_connected", loop_yields(async || nodes.wait_connected().await).await),
        ("wait_for_peers", loop_yields(async || server.wait_for_peers(|_| true).await).await),
        ("states", loop_yields(async || nodes.nodes()[0].states().next().await).await),
    ]);
}

#[tokio::test(start_paused = true)]
async fn yielding_loop_lets_runtime_poll_timers_and_sockets() {
    let (_cluster, nodes) = serve().await;
    for is_stream in [false, true] {
        let none = nodes.take(0);
        let mut replies = answered(FeedClient::count(&nodes).send()).await;

        let looping = spawn(async move {
            // Tokio resumes a task that calls `yield_now` only after polling its timers and sockets.
            let polled = spawn(tokio::task::yield_now());
            let mut rounds = 0;
            while !polled.is_finished() {
                if is_stream {
                    drop(replies.next().await);
                } else {
                    drop(none.note().queued().await);
                }
                rounds += 1;
            }
            rounds
        });

        let rounds = looping.await.unwrap();
        assert!(rounds < ROUNDS, "{is_stream}: {rounds}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_progress_when_task_budget_is_exhausted() {
    let (_cluster, nodes) = serve().await;
    let mut replies = answered(FeedClient::count(&nodes).send()).await;
    let mut read = std::pin::pin!(async {
        while replies.next().await.is_some() {}
        nodes.each(|_: Node| async { Ok::<_, Status>(()) }).all().await.unwrap();
    });

    for _ in 0..4 * ROUNDS {
        // Use up the task's budget, as a busy future in the same task would.
        while tokio::task::coop::consume_budget().now_or_never().is_some() {}
        if (&mut read).now_or_never().is_some() {
            return;
        }
    }

    panic!("the calls make no progress once the task's budget is exhausted");
}

#[tokio::test(start_paused = true)]
async fn batch_of_calls_needs_few_polls_when_task_budget_is_exhausted() {
    let (_cluster, nodes) = serve().await;
    let calls = answered((0..ROUNDS).map(|_| nodes.ping().send()).collect::<Vec<_>>()).await;
    let mut read = std::pin::pin!(async {
        for call in calls {
            call.all().await.unwrap();
        }
    });

    let is_done = (0..2 * ROUNDS).any(|_| {
        while tokio::task::coop::consume_budget().now_or_never().is_some() {}
        (&mut read).now_or_never().is_some()
    });
    assert!(is_done);
}

#[tokio::test(start_paused = true)]
async fn call_loop_inside_futures_unordered_lets_other_tasks_run() {
    let (_cluster, nodes) = serve().await;
    let call = || nodes.ping().threshold(0).into_future().map(drop).boxed_local();
    assert!(loop_yields(async || among_idle_futures(call()).await).await);
}

/// Runs `work` in a `FuturesUnordered` whose other futures are pending. If `work` wakes itself, the set polls
/// it again immediately.
fn among_idle_futures(work: LocalBoxFuture<'_, ()>) -> LocalBoxFuture<'_, ()> {
    async {
        let mut set: FuturesUnordered<_> = (0..4).map(|_| pending().boxed_local()).collect();
        assert!(set.next().now_or_never().is_none());
        set.push(work);
        set.next().await;
    }
    .boxed_local()
}

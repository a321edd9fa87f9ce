//! After its first await, a handler can run on any thread. It delays neither its stream nor the replies of
//! handlers that have finished.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use gorums_core::testing::Network;
use gorums_core::{Configuration, Server, ServerContext, ServerHandle, Service};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::common::{ECHO, OnConfiguration, Text, answering, number, spawn, spawn_at, within};

/// Enough concurrent calls that replies are batched instead of being written immediately.
const MANY: u64 = 40;

/// Returns a service that calls `function` with each request's number.
fn handler<Fut>(function: impl Fn(ServerContext, u64) -> Fut + Send + Sync + 'static) -> impl Service
where
    Fut: Future<Output = ()> + Send + 'static,
{
    answering(&ECHO, function, |function, ctx, request: Text| async move {
        function(ctx, request.number).await;
        Ok(request)
    })
}

async fn serve(service: impl Service) -> (Configuration, ServerHandle) {
    let network = Network::new();
    let handle = spawn_at(Server::builder().add_service(service), &network, "node:1");
    let builder = Configuration::builder().node(1, "node:1").connector(network);
    (builder.connect().await.unwrap(), handle)
}

/// Sends one call per number without waiting, and returns a future for the number in each reply.
fn send(
    node: &Configuration,
    numbers: impl Iterator<Item = u64>,
) -> Vec<impl Future<Output = Result<u64, gorums_core::QuorumError>>> {
    let call = |value| node.quorum_call(&ECHO, number(value)).no_timeout().send().all();
    numbers.map(call).map(|reply| async { reply.await.map(|reply| reply.number) }).collect()
}

/// A counter that threads can block on.
#[derive(Default)]
struct Latch {
    count: Mutex<u64>,
    changed: Condvar,
}

impl Latch {
    fn count_up(&self) {
        *self.count.lock().unwrap() += 1;
        self.changed.notify_all();
    }

    /// Blocks the current thread until the counter reaches `count`. Without `block_in_place`, this thread's
    /// timers and deferred tasks might never run.
    fn block_until(&self, count: u64) {
        let limit = Duration::from_secs(60);
        let wait = || {
            self.changed.wait_timeout_while(self.count.lock().unwrap(), limit, |now| *now < count).unwrap().1
        };
        let waited = tokio::task::block_in_place(wait);
        assert!(!waited.timed_out(), "the counter did not reach {count}");
    }
}

/// Sleeps until the handler has actually been suspended. On a busy machine, a short timer can expire before
/// its first poll, and the handler would then continue in its stream's task.
async fn suspend() {
    let mut was_suspended = false;
    while !was_suspended {
        let mut timer = pin!(sleep(Duration::from_millis(1)));
        poll_fn(|cx| {
            let poll = timer.as_mut().poll(cx);
            was_suspended |= poll.is_pending();
            poll
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn handlers_for_one_client_run_on_several_threads() {
    let latch = Arc::<Latch>::default();
    let (node, _) = serve(handler(move |ctx: ServerContext, round| {
        let latch = latch.clone();
        async move {
            ctx.release();
            suspend().await;
            latch.count_up();
            latch.block_until(2 * round);
        }
    }))
    .await;

    // Every round after the first reuses the worker tasks.
    for round in 1..=5 {
        assert_eq!(try_join_all(send(&node, [round; 2].into_iter())).await.unwrap(), [round; 2]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn handler_that_blocks_after_await_does_not_delay_other_replies() {
    for is_concurrent in [false, true] {
        let latch = Arc::<Latch>::default();
        let blocking = latch.clone();
        let (node, _) = serve(handler(move |ctx: ServerContext, value| {
            let latch = blocking.clone();
            async move {
                if is_concurrent {
                    ctx.release();
                }
                if value == MANY {
                    suspend().await;
                    latch.block_until(1);
                } else {
                    sleep(Duration::ZERO).await;
                }
            }
        }))
        .await;

        let mut replies: Vec<_> = send(&node, 0..2 * MANY).into_iter().zip(0..).collect();
        let waits = |value| value == MANY || value > MANY && !is_concurrent;
        for (reply, value) in replies.extract_if(.., |(_, value)| !waits(*value)) {
            assert_eq!(within("a reply from an unblocked handler", reply).await.unwrap(), value);
        }

        latch.count_up();
        for (reply, value) in replies {
            assert_eq!(reply.await.unwrap(), value);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn finished_reply_does_not_wait_for_next_handler() {
    let pause = Duration::from_millis(10);
    let (node, _) = serve(handler(move |ctx, _| async move {
        sleep(pause).await;
        drop(ctx);
    }))
    .await;

    let start = Instant::now();
    for (reply, handlers) in send(&node, 0..MANY).into_iter().zip(1..) {
        reply.await.unwrap();
        assert_eq!(start.elapsed(), pause * handlers);
    }
}

#[tokio::test(start_paused = true)]
async fn handler_tasks_exit_when_stream_is_idle() {
    let (node, _) = serve(handler(|ctx: ServerContext, _| {
        ctx.release();
        sleep(Duration::from_millis(1))
    }))
    .await;
    let alive = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    sleep(Duration::from_secs(30)).await;
    let idle_tasks = alive();

    for _ in 0..3 {
        try_join_all(send(&node, 0..MANY)).await.unwrap();
    }
    sleep(Duration::from_secs(30)).await;

    assert_eq!(alive(), idle_tasks);
}

#[tokio::test(start_paused = true)]
async fn abort_drops_handlers_running_in_reused_tasks() {
    struct Dropped(Arc<AtomicU64>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    let dropped = Arc::<AtomicU64>::default();
    let counter = dropped.clone();
    let (node, server) = serve(handler(move |ctx: ServerContext, seconds| {
        let guard = Dropped(counter.clone());
        ctx.release();
        async move {
            sleep(Duration::from_secs(seconds)).await;
            drop(guard);
        }
    }))
    .await;

    try_join_all(send(&node, (0..MANY).map(|_| 1))).await.unwrap();
    let _hanging = send(&node, (0..MANY).map(|_| 1_000));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(server.stats().handlers, MANY as usize);
    assert_eq!(dropped.load(SeqCst), MANY);

    server.abort().await;
    assert_eq!(server.stats().handlers, 0);
    assert_eq!(dropped.load(SeqCst), 2 * MANY);
}

#[tokio::test(start_paused = true)]
async fn request_burst_does_not_starve_task_that_handlers_wait_for() {
    let (jobs, mut inbox) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
    let (node, _) = serve(handler(move |ctx: ServerContext, _| {
        let (done, finished) = oneshot::channel();
        ctx.release();
        jobs.send(done).unwrap();
        async { finished.await.unwrap() }
    }))
    .await;

    let actor = spawn(async move {
        let mut longest_queue = 0;
        for _ in 0..1_000 {
            inbox.recv().await.unwrap().send(()).unwrap();
            longest_queue = longest_queue.max(inbox.len());
        }
        longest_queue
    });

    assert_eq!(try_join_all(send(&node, 0..1_000)).await.unwrap(), (0..1_000).collect::<Vec<_>>());
    let longest_queue = actor.await.unwrap();
    assert!(longest_queue < 64, "{longest_queue} handlers started before the first one could finish");
}

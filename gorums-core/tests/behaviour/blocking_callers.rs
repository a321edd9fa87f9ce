//! A blocking wrapper can wait for calls with a plain `block_on`, even inside a Tokio task, whose cooperative
//! budget is not replenished while it blocks.

use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::stream;
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, Node, Requests, Retry, Server, Stage, Status, Updates};
use tokio::runtime::Builder;

/// Enough rounds to exhaust a Tokio task's cooperative budget several times over.
const ROUNDS: u64 = 300;
/// A generous timeout whose only purpose is to turn a hang into a failure.
const PATIENCE: Duration = Duration::from_secs(20);
const SHORT: Duration = Duration::from_millis(1);

#[gorums_macros::service(crate = "::gorums_core")]
trait Feed {
    #[quorumcall]
    async fn ping(&self) -> Result<(), Status> {
        Ok(())
    }
    #[quorumcall(concurrent, idempotent)]
    async fn hang(&self, ctx: &gorums_core::ServerContext) -> Result<(), Status> {
        ctx.cancelled().await;
        Err(Status::unavailable("the caller has given up"))
    }
    #[multicast]
    async fn note(&self) {}
    #[rpc(stream)]
    async fn count(&self, mut updates: Updates<u64>) -> Result<(), Status> {
        for number in 0..ROUNDS {
            updates.send(number).await?;
        }
        Ok(())
    }
    #[quorumcall(upload)]
    async fn store(&self, mut chunks: Requests<u64>) -> Result<(), Status> {
        while chunks.message().await?.is_some() {}
        Ok(())
    }
}

impl Feed for () {}

struct Signal(Sender<()>);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(());
    }
}

/// Runs a future on a minimal executor that is independent of Tokio.
fn block_on<T>(future: impl IntoFuture<Output = T>) -> T {
    let (wake, woken) = channel();
    let mut future = pin!(future.into_future());
    let waker = Waker::from(Arc::new(Signal(wake)));

    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        woken.recv_timeout(PATIENCE).expect("the future was never woken");
    }
}

/// Runs `wrapper` in a task of one runtime, while another runtime serves its nodes and drives its timers.
fn in_a_task(wrapper: fn(&Configuration)) {
    let [background, application] =
        [(); 2].map(|()| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
    let (_cluster, nodes) = background.block_on(async {
        let mut cluster = Cluster::in_memory(3, |_| Server::builder().add_service(FeedServer::new(()))).await;
        let nodes = cluster.configure(|builder| builder.timeout(PATIENCE).admission_control(false)).unwrap();
        (cluster, nodes)
    });

    let timers = background.handle().clone();
    let task = application.spawn(async move {
        let _entered = timers.enter();
        wrapper(&nodes);
    });
    application.block_on(task).unwrap();
}

#[test]
fn block_on_reads_buffered_replies() {
    in_a_task(|nodes| {
        let calls: Vec<_> = (0..ROUNDS).map(|_| nodes.ping().send()).collect();
        let mut numbers = nodes.nodes()[0].count().send();
        block_on(nodes.ping().all()).unwrap();

        for call in calls {
            block_on(call.all()).unwrap();
        }
        assert_eq!(std::iter::from_fn(|| block_on(numbers.next())).count() as u64, ROUNDS);
    });
}

#[test]
fn block_on_completes_every_kind_of_call() {
    in_a_task(|nodes| {
        for _ in 0..ROUNDS {
            block_on(nodes.wait_connected()).unwrap();
            block_on(nodes.nodes()[0].ping().failover(nodes)).unwrap();
            block_on(nodes.ping().staged(Stage::balanced()).majority()).unwrap();
            block_on(nodes.each(|node: Node| FeedNodeClient::ping(&node)).all()).unwrap();
            block_on(nodes.note().all()).unwrap();
            block_on(nodes.note().queued()).unwrap();
            block_on(nodes.store(stream::iter(0..2)).all()).unwrap();
            block_on(nodes.ping().send().correctable(3).done()).unwrap();
        }
    });
}

#[test]
fn block_on_completes_calls_that_time_out() {
    in_a_task(|nodes| {
        for _ in 0..ROUNDS {
            block_on(nodes.wait_connected()).unwrap();
            block_on(nodes.hang().timeout(SHORT).all()).unwrap_err();
            block_on(nodes.nodes()[0].hang().retry(Retry::up_to(1).attempt_timeout(SHORT))).unwrap_err();
            block_on(nodes.each(|_: Node| std::future::pending::<Result<(), Status>>()).timeout(SHORT).all())
                .unwrap_err();
        }
    });
}

//! Handlers for `parallel` methods wait for their turn, and then run in their own tasks (G1).

use std::sync::{Arc, Condvar, Mutex};

use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use gorums_core::testing::{Cluster, Traffic};
use gorums_core::{
    Configuration, Methods, Next, Node, Requests, Server, ServerBuilder, ServerCall, ServerContext, Status,
    Updates,
};
use tokio::task::{self, block_in_place};
use tokio::time::{advance, sleep, timeout};

use crate::common::{MINUTE, SECOND, connect};

/// The number of `meet` handlers that must be running concurrently before any of them returns.
const PARTIES: usize = 3;

#[gorums_macros::service(package = "parallel", crate = "::gorums_core")]
trait Worker {
    /// Holds the turn for the given number of seconds.
    async fn hold(&self, seconds: u32) -> Result<(), Status>;
    #[rpc(parallel)]
    async fn meet(&self) -> Result<(), Status>;
    /// Simulates keeping the only thread busy for the given number of seconds.
    #[rpc(parallel)]
    async fn compute(&self, seconds: u32) -> Result<(), Status>;
    #[rpc(parallel)]
    async fn wait(&self, ctx: &ServerContext) -> Result<(), Status>;
    #[unicast(parallel)]
    async fn note(&self);
    #[rpc(stream, parallel)]
    async fn list(&self, updates: Updates<u32>) -> Result<(), Status>;
    #[rpc(upload, parallel)]
    async fn count(&self, chunks: Requests<u32>) -> Result<u32, Status>;
}

#[derive(Default)]
struct Recorder {
    /// The name and task id of each recorded event, such as the start of a handler.
    starts: Mutex<Vec<(&'static str, task::Id)>>,
    /// The number of `meet` handlers that have started.
    arrivals: Mutex<usize>,
    arrived: Condvar,
}

impl Recorder {
    fn new() -> Arc<Self> {
        Arc::default()
    }

    fn record(&self, event: &'static str) {
        self.starts.lock().unwrap().push((event, task::id()));
    }

    fn take_events(&self) -> Vec<&'static str> {
        self.starts.lock().unwrap().drain(..).map(|(event, _)| event).collect()
    }
}

impl Worker for Recorder {
    async fn hold(&self, seconds: u32) -> Result<(), Status> {
        self.record("hold");
        sleep(seconds * SECOND).await;
        Ok(())
    }

    async fn meet(&self) -> Result<(), Status> {
        block_in_place(|| {
            let mut arrivals = self.arrivals.lock().unwrap();
            *arrivals += 1;
            let full = arrivals.next_multiple_of(PARTIES);
            self.arrived.notify_all();

            let (_arrivals, wait) =
                self.arrived.wait_timeout_while(arrivals, MINUTE, |now| *now < full).unwrap();
            if wait.timed_out() {
                Err(Status::aborted("the other handlers have not started"))
            } else {
                Ok(())
            }
        })
    }

    async fn compute(&self, seconds: u32) -> Result<(), Status> {
        self.record("compute");
        advance(seconds * SECOND).await;
        Ok(())
    }

    async fn wait(&self, ctx: &ServerContext) -> Result<(), Status> {
        self.record("wait");
        ctx.cancelled().await;
        self.record("cancelled");
        Ok(())
    }

    async fn note(&self) {
        self.record("note");
    }

    async fn list(&self, mut updates: Updates<u32>) -> Result<(), Status> {
        self.record("list");
        updates.send(7).await
    }

    async fn count(&self, chunks: Requests<u32>) -> Result<u32, Status> {
        self.record("count");
        Ok(chunks.into_stream().count().await as u32)
    }
}

/// A single node and a connection to it.
struct Fixture {
    cluster: Cluster,
    node: Node,
    recorder: Arc<Recorder>,
    _configuration: Configuration,
}

impl Fixture {
    async fn start(options: fn(ServerBuilder) -> ServerBuilder) -> Self {
        let recorder = Recorder::new();
        let shared = recorder.clone();
        let server = move |_| options(Server::builder().add_service(WorkerServer::from_arc(shared.clone())));
        let mut cluster = Cluster::in_memory(1, server).await;
        let configuration = connect(&mut cluster).await;
        Self { cluster, node: configuration.nodes()[0].clone(), recorder, _configuration: configuration }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_handlers_for_one_sender_run_in_parallel() {
    let plain = Fixture::start(|server| server).await;
    let measured = Fixture::start(|server| server.metrics("parallel", MINUTE)).await;
    let own = Configuration::builder().local_node(1, WorkerServer::from_arc(Recorder::new()));
    let own = own.connect_lazy().unwrap();

    for node in [&plain.node, &measured.node, &own.nodes()[0]] {
        // Later rounds reuse the tasks from the first round.
        for _ in 0..3 {
            let calls = (0..PARTIES).map(|_| node.meet().no_timeout().into_future());
            try_join_all(calls).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn handlers_and_interceptors_of_all_call_types_run_outside_the_stream_task() {
    let recorder = Recorder::new();
    let intercepted = recorder.clone();
    let methods = Methods::from(WorkerServer::from_arc(recorder.clone())).interceptor(
        move |call: ServerCall, next: Next| {
            intercepted.record("interceptor");
            next.run(call)
        },
    );
    let own = Configuration::builder().local_node(1, methods).connect_lazy().unwrap();
    let node = &own.nodes()[0];

    // `hold` is not parallel, so it starts in the stream's task.
    node.hold(0).await.unwrap();
    let (_, stream_task) = recorder.starts.lock().unwrap().split_off(0)[0];

    node.compute(0).await.unwrap();
    node.note().await.unwrap();
    assert_eq!(node.list().send().successes().count().await, 1);
    assert_eq!(node.count(stream::iter([1, 2, 3])).await.unwrap(), 3);

    let starts = recorder.starts.lock().unwrap();
    assert_eq!(starts.len(), 8, "{starts:?}");
    assert!(starts.iter().all(|(_, task)| *task != stream_task), "{starts:?}");
}

#[tokio::test(start_paused = true)]
async fn parallel_request_waits_for_its_turn_but_does_not_block_later_requests() {
    let Fixture { node, recorder, .. } = &Fixture::start(|server| server).await;
    let _calls = (node.hold(2).send(), node.wait().send(), node.compute(0).send());
    sleep(SECOND).await;
    assert_eq!(recorder.take_events(), ["hold"]);
    sleep(2 * SECOND).await;
    assert_eq!(recorder.take_events(), ["wait", "compute"]);
}

#[tokio::test(start_paused = true)]
async fn request_and_handler_concurrency_limits_both_apply() {
    let limits: [fn(ServerBuilder) -> ServerBuilder; 2] = [
        |server| server.max_concurrent_requests(2),
        |server| server.max_concurrent_handlers("parallel.Worker.Wait", 2),
    ];
    for limit in limits {
        let Fixture { node, recorder, .. } = &Fixture::start(limit).await;
        let mut calls: Vec<_> = (0..4).map(|_| node.wait().send()).collect();
        sleep(SECOND).await;
        assert_eq!(recorder.take_events(), ["wait", "wait"]);

        drop(calls.remove(0));
        sleep(SECOND).await;
        assert_eq!(recorder.take_events(), ["cancelled", "wait"]);
    }
}

#[tokio::test(start_paused = true)]
async fn request_that_expires_while_waiting_for_a_thread_is_not_handled() {
    let Fixture { node, recorder, .. } = &Fixture::start(|server| server).await;
    let long = node.compute(2).send();
    let late = node.wait().timeout(SECOND).send();

    long.await.unwrap();
    late.await.unwrap_err();
    sleep(SECOND).await;
    assert_eq!(recorder.take_events(), ["compute"]);
}

#[tokio::test(start_paused = true)]
async fn request_cancelled_while_waiting_for_a_thread_is_not_handled() {
    let Fixture { cluster, node, recorder, .. } = &Fixture::start(|server| server).await;
    // Hold the traffic, so that the request and its cancellation arrive together.
    cluster.faults(1).set_both(Traffic::Hold);
    timeout(SECOND, node.wait()).await.unwrap_err();
    sleep(SECOND).await;
    cluster.faults(1).set_both(Traffic::Forward);
    node.compute(0).await.unwrap();
    assert_eq!(recorder.take_events(), ["compute"]);
}

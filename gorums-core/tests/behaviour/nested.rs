//! Calls made by handlers: what they inherit from the outer call, and how deadlocks are reported.

use std::future::IntoFuture;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use crate::common::{
    ECHO, NOTE, OnConfiguration, OnNode, SECOND, Test, Text, Transport, answering, cluster_of, connect,
    eventually, faulty, service_fn, spawn, text, within,
};
use gorums_core::testing::Cluster;
use gorums_core::{
    Code, Configuration, MetadataMap, NodeErrorKind, QuorumError, QuorumErrorKind, Retry, Server,
    ServerContext, Service, Status,
};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

#[gorums_macros::service(package = "test", crate = "::gorums_core")]
trait Outer {
    #[quorumcall]
    async fn call(&self, ctx: &ServerContext, request: Text) -> Result<Text, Status>;
    #[multicast]
    async fn note(&self, ctx: &ServerContext, request: Text);
}

/// A service that forwards each request to other nodes.
struct Forwarder {
    inner: Configuration,
    errors: Arc<Mutex<Vec<QuorumErrorKind>>>,
    ended: Arc<Notify>,
}

impl Outer for Forwarder {
    async fn call(&self, ctx: &ServerContext, request: Text) -> Result<Text, Status> {
        let (release, command) = match request.text.strip_prefix("release,") {
            Some(command) => (true, command),
            None => (false, request.text.as_str()),
        };
        if release {
            ctx.release();
        }
        let is_forwarder = ctx.metadata().contains_key("only-forwards");

        let result = match command {
            "detach" => {
                let inner = self.inner.clone();
                let work = async move { inner.quorum_call(&ECHO, text("sleep:2000")).all().await };
                ctx.detach(10 * SECOND, work).await.unwrap()
            }
            "never" => {
                let replies = self.inner.streaming_call(&crate::common::COUNT, text("")).no_timeout().send();
                futures_util::StreamExt::for_each(replies, |_| std::future::ready(())).await;
                Ok(text("ended"))
            }
            command => self.inner.quorum_call(&ECHO, text(command)).timeout(60 * SECOND).all().await,
        };

        if let Err(error) = &result {
            self.errors.lock().unwrap().push(error.kind());
        }
        self.ended.notify_one();
        if is_forwarder { result.map_err(QuorumError::into_forwarded_summary) } else { Ok(result?) }
    }

    async fn note(&self, ctx: &ServerContext, request: Text) {
        let _ = self.call(ctx, request).await;
    }
}

struct World {
    inner: Cluster,
    test: Test,
    outer: Cluster,
    client: Configuration,
    errors: Arc<Mutex<Vec<QuorumErrorKind>>>,
    ended: Arc<Notify>,
}

/// Starts a client, an outer node that it calls, and an inner node that the outer node calls.
async fn world() -> World {
    let (mut inner, tests) = faulty(Transport::Memory, 1).await;
    let errors = Arc::<Mutex<Vec<_>>>::default();
    let ended = Arc::<Notify>::default();
    let forwarder =
        Forwarder { inner: connect(&mut inner).await, errors: errors.clone(), ended: ended.clone() };
    let mut outer = cluster_of(&[OuterServer::new(forwarder)]).await;
    let client = outer.configuration();
    World { inner, test: tests[0].clone(), outer, client, errors, ended }
}

/// G8: the inner node receives the outer caller's remaining time, even if the handler sets a longer timeout.
#[tokio::test(start_paused = true)]
async fn nested_call_inherits_the_deadline() {
    let world = world().await;
    let started = Instant::now();

    let error = world.client.call(text("release,hang")).timeout(3 * SECOND).all().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);

    world.ended.notified().await;
    assert!(started.elapsed() >= 3 * SECOND && started.elapsed() < 4 * SECOND, "{:?}", started.elapsed());
    let remaining = world.test.seen.last_remaining.lock().unwrap().unwrap();
    assert!(remaining > 2 * SECOND && remaining <= 3 * SECOND, "{remaining:?}");
    assert_eq!(*world.errors.lock().unwrap(), [QuorumErrorKind::DeadlineExceeded]);

    // If the handler's own timeout is shorter, that timeout applies.
    world.client.call(text("x")).timeout(100 * SECOND).all().await.unwrap();
    let remaining = world.test.seen.last_remaining.lock().unwrap().unwrap();
    assert!(remaining <= 60 * SECOND, "{remaining:?}");
    world.finish().await;
}

/// G8: when the outer call is cancelled, the inner call ends and its handler is notified.
#[tokio::test(start_paused = true)]
async fn nested_call_inherits_cancellation() {
    let world = world().await;
    for command in ["hang", "release,hang", "never"] {
        let calls_before = world.test.seen.texts.lock().unwrap().len();
        let numbers_before = world.test.seen.numbers.lock().unwrap().len();
        let call = world.client.call(text(command)).timeout(50 * SECOND).send();

        let seen = || {
            let texts = &world.test.seen.texts;
            let numbers = &world.test.seen.numbers;
            texts.lock().unwrap().len() > calls_before || numbers.lock().unwrap().len() > numbers_before
        };
        while !seen() {
            tokio::task::yield_now().await;
        }

        let dropped = Instant::now();
        drop(call);
        world.ended.notified().await;
        assert!(dropped.elapsed() < SECOND, "{command}: {:?}", dropped.elapsed());
    }

    assert_eq!(*world.errors.lock().unwrap(), [QuorumErrorKind::Cancelled; 2]);
    while world.test.seen.cancelled.load(SeqCst) < 2 {
        tokio::task::yield_now().await;
    }
    world.finish().await;
}

/// G5: if a handler's nested call is lost, the handler's error is marked as ambiguous regardless of its code,
/// and a non-idempotent call is not retried.
#[tokio::test(start_paused = true)]
async fn ambiguity_propagates_to_the_outer_caller() {
    let mut world = world().await;
    let call = world.client.call(text("release,hang")).metadata(only_forwards()).retry(Retry::up_to(3));
    let call = spawn(call.timeout(50 * SECOND).all().into_future());
    while world.test.seen.texts.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }

    world.inner.stop(1).await;
    let error = call.await.unwrap().unwrap_err();
    assert_eq!(error.nodes()[0].status().unwrap().code(), Code::Unavailable, "{error}");
    assert!(error.is_transient(), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(world.errors.lock().unwrap().len(), 1, "the call should not be retried");

    // A nested request that was never sent had no effect, so the outer call is retried.
    let call = world.client.call(text("x")).metadata(only_forwards()).retry(Retry::up_to(3));
    let error = call.timeout(50 * SECOND).all().await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    assert!(!error.is_ambiguous(), "{error}");
    assert_eq!(world.errors.lock().unwrap().len(), 1 + 3);
    world.finish().await;
}

fn only_forwards() -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("only-forwards", 1.into());
    metadata
}

/// G5: the handler may have changed something before its nested call, even if that call was never sent.
#[tokio::test(start_paused = true)]
async fn handler_that_propagates_an_unsent_call_is_not_repeated() {
    let mut world = world().await;
    world.inner.stop(1).await;

    let error = world.client.call(text("x")).retry(Retry::up_to(3)).all().await.unwrap_err();

    assert!(error.is_transient(), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(world.errors.lock().unwrap().len(), 1);
    world.finish().await;
}

/// No caller waits for a one-way handler or for detached work, so their nested calls use only their own
/// deadlines.
#[tokio::test(start_paused = true)]
async fn one_way_handlers_and_detached_work_do_not_inherit_the_deadline() {
    let world = world().await;
    world.client.note(text("x")).timeout(SECOND).all().await.unwrap();
    world.ended.notified().await;
    let remaining = world.test.seen.last_remaining.lock().unwrap().unwrap();
    assert!(remaining > 50 * SECOND, "{remaining:?}");

    let error = world.client.call(text("detach")).timeout(SECOND).all().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    world.ended.notified().await;
    assert!(world.errors.lock().unwrap().is_empty());
    world.finish().await;
}

impl World {
    async fn finish(self) {
        let Self { inner, outer, client, .. } = self;
        drop(client);
        outer.finish().await;
        inner.finish().await;
    }
}

/// Returns a service that calls its caller back. The callback calls this service again, and that call can
/// start only once the first handler has released its turn.
fn ping_pong(release: bool) -> impl Service {
    answering(&ECHO, AtomicU64::new(0), move |depth, ctx, request| async move {
        if depth.fetch_add(1, SeqCst) > 0 {
            return Ok(request);
        }

        if release {
            ctx.release();
        }

        let caller = ctx.caller().ok_or_else(|| Status::internal("no caller"))?;
        match caller.rpc(&ECHO, request).await {
            Ok(reply) => Ok(reply),
            Err(error) => Ok(text(&format!("{error:#}"))),
        }
    })
}

/// Returns a service that forwards each request back to its caller.
fn calls_back() -> impl Service {
    answering(&ECHO, (), |_, ctx, request| async move {
        let caller = ctx.caller().ok_or_else(|| Status::internal("no caller"))?;
        Ok(caller.rpc(&ECHO, request).await?)
    })
}

#[tokio::test(start_paused = true)]
async fn callback_cycle_times_out_unless_the_handler_releases_its_turn() {
    for release in [true, false] {
        let mut cluster =
            Cluster::in_memory(1, move |_| Server::builder().add_service(ping_pong(release))).await;
        let client = cluster.configure(|builder| builder.serve_callbacks(calls_back())).unwrap();
        let node = client.node(1).unwrap();

        let started = Instant::now();
        let result = within("call", node.rpc(&ECHO, text("x")).timeout(2 * SECOND)).await;
        if release {
            assert_eq!(result.unwrap().text, "x");
        } else {
            assert!(matches!(result.unwrap_err().kind(), NodeErrorKind::DeadlineExceeded));
            assert_eq!(started.elapsed().as_secs(), 2);
            // Let the nested calls end too, since they share the deadline.
            tokio::time::sleep(SECOND).await;
        }
        drop(client);
        cluster.finish().await;
    }
}

/// The state of a local handler that calls its own node.
struct CallsItself {
    own: std::sync::OnceLock<Configuration>,
    release: bool,
    depth: AtomicU64,
    error: Arc<Mutex<String>>,
}

fn calls_itself(state: Arc<CallsItself>) -> impl Service {
    answering(&ECHO, state, |this, ctx, request| async move {
        if this.depth.fetch_add(1, SeqCst) > 0 {
            return Ok(request);
        }

        if this.release {
            ctx.release();
        }

        let own = this.own.get().unwrap();
        let result = own.quorum_call(&ECHO, request).all().await;
        if let Err(error) = &result {
            *this.error.lock().unwrap() = error.to_string();
        }
        Ok(result?)
    })
}

#[tokio::test(start_paused = true)]
async fn local_self_call_without_release_fails_with_a_hint() {
    for release in [true, false] {
        let error = Arc::<Mutex<String>>::default();
        let service = CallsItself {
            own: std::sync::OnceLock::default(),
            release,
            depth: AtomicU64::new(0),
            error: error.clone(),
        };
        let service = Arc::new(service);
        let services = calls_itself(service.clone());
        let configuration = Configuration::builder().local_node(1, services).connect_lazy().unwrap();
        service.own.set(configuration.clone()).ok().unwrap();

        let started = Instant::now();
        let result = configuration.quorum_call(&ECHO, text("x")).timeout(2 * SECOND).all().await;
        if release {
            assert_eq!(result.unwrap().text, "x");
        } else {
            assert_eq!(result.unwrap_err().kind(), QuorumErrorKind::Incomplete);
            assert!(started.elapsed() < SECOND, "the call should fail immediately");
            let error = error.lock().unwrap().clone();
            assert!(error.contains("call `ctx.release()` first"), "{error}");
            assert!(error.contains("the handler of test.Test.Echo is waiting"), "{error}");
            assert_eq!(service.depth.load(SeqCst), 1, "the nested request should be withdrawn");
            configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();
        }

        assert_eq!(configuration.pending(), 0);
        configuration.close().await;
    }
}

/// A handler that writes to two of three nodes, and is still waiting for the third when its caller cancels.
struct Writer {
    nodes: Configuration,
    with_grace: bool,
    results: mpsc::UnboundedSender<String>,
}

impl Writer {
    async fn write(&self, ctx: &ServerContext, request: Text) -> Result<Text, Status> {
        let call = self.nodes.quorum_call(&ECHO, request).wait_for_ready(true).timeout(60 * SECOND);
        if self.with_grace {
            let reply = call.majority().grace(10 * SECOND).await;
            let _ = self.results.send(format!("{:?}", reply.map(|reply| reply.text)));
        } else {
            let (_, mut stragglers) = call.majority().with_stragglers().await?;
            ctx.cancelled().await;
            let reply = stragglers.next().await.unwrap();
            let _ = self.results.send(format!("{:?}", reply.result.map(|reply| reply.text)));
        }
        Ok(text("nobody waits for it"))
    }
}

/// G5: a successful write is still delivered to every node, including one that is temporarily down, even
/// after the outer caller has cancelled.
#[tokio::test(start_paused = true)]
async fn successful_nested_write_outlives_the_outer_call() {
    for with_grace in [false, true] {
        let (mut inner, tests) = faulty(Transport::Memory, 3).await;
        let nodes = connect(&mut inner).await;
        inner.stop(3).await;

        let (results, mut ended) = mpsc::unbounded_channel();
        let writer = Writer { nodes, with_grace, results };
        let service = answering(&OuterMethods::CALL, writer, async |writer, ctx, request| {
            writer.write(&ctx, request).await
        });
        let mut outer = cluster_of(&[service]).await;
        let client = outer.configuration();

        let call = client.call(text("x")).timeout(50 * SECOND).send();
        tokio::time::sleep(SECOND).await;
        assert!(tests[..2].iter().all(|test| *test.seen.texts.lock().unwrap() == ["x"]));

        drop(call);
        tokio::time::sleep(SECOND).await;
        inner.start(3).await;
        assert_eq!(within("the handler ends", ended.recv()).await.unwrap(), "Ok(\"x\")");
        eventually("node 3 receives the write", || *tests[2].seen.texts.lock().unwrap() == ["x"]).await;

        drop(client);
        outer.finish().await;
        inner.finish().await;
    }
}

/// Returns a service that calls other nodes, and then sends a one-way message to its own node.
fn calls_others(others: Configuration, own: Arc<std::sync::OnceLock<Configuration>>) -> impl Service {
    let state = Arc::new((others, own));
    service_fn(move |methods| {
        methods.two_way(&ECHO, &state, |state, ctx, request| async move {
            let (others, own) = &*state;
            let reply = others.quorum_call(&ECHO, request).all().await?;
            own.get().unwrap().multicast(&NOTE, text("x")).all().await?;
            drop(ctx);
            Ok(reply)
        });
        methods.one_way(&NOTE, &state, |_, _, _| async {});
    })
}

/// A call is reported as a deadlock only if it waits for the turn that its own handler holds.
#[tokio::test(start_paused = true)]
async fn local_handler_can_call_other_nodes_without_releasing_its_turn() {
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let known = Arc::new(std::sync::OnceLock::new());
    let service = calls_others(cluster.configuration(), known.clone());
    let own = Configuration::builder().local_node(1, service).connect_lazy().unwrap();
    known.set(own.clone()).ok().unwrap();

    for _ in 0..3 {
        assert_eq!(own.quorum_call(&ECHO, text("x")).all().await.unwrap().text, "x");
    }

    own.close().await;
    drop((own, known));
    cluster.finish().await;
}

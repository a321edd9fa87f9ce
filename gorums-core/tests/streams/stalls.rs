//! Tests that one limit does not interfere with another, and that a call that is stuck waiting for a turn or
//! a limit reports the cause.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use futures_util::future::join_all;
use gorums_core::testing::{Cluster, Network};
use gorums_core::{
    Backoff, CallType, Configuration, Connector, Method, Node, NodeError, NodeTarget, Server, ServerBuilder,
};
use test_support::{Log, ServiceFn, service_fn};
use tokio::time::{Instant, sleep};
use tracing::Level;

use crate::world::{Blobs, PING, SECOND, WAYS, World};

static HANG: Method<(), ()> = Method::prost("test.Stalls.Hang", CallType::Rpc);
static HANG_BESIDE: Method<(), ()> = Method::prost("test.Stalls.HangBeside", CallType::Rpc).concurrent();
/// Releases its turn, then pings the node through the caller's configuration, using the order key in the
/// request.
static NEST: Method<u32, ()> = Method::prost("test.Stalls.Nest", CallType::Rpc);
static NEST_BESIDE: Method<u32, ()> = Method::prost("test.Stalls.NestBeside", CallType::Rpc).concurrent();

fn stalls(node: Arc<OnceLock<Node>>) -> ServiceFn {
    service_fn(move |methods| {
        for method in [&HANG, &HANG_BESIDE] {
            methods.two_way(method, &node, async |_, _context, ()| pending().await);
        }
        for method in [&NEST, &NEST_BESIDE] {
            methods.two_way(method, &node, async |node, context, key| {
                context.release();
                NodeTarget::rpc(node.get().unwrap(), &PING, ()).order_key(key as u8).await?;
                Ok(())
            });
        }
    })
}

async fn node(server: fn() -> ServerBuilder) -> (Cluster, Node) {
    let own = Arc::new(OnceLock::new());
    let service = stalls(own.clone());
    let server = move |_| server().add_service(service.clone()).add_service(Blobs::default());
    let mut cluster = Cluster::in_memory(1, server).await;

    // Add some latency, so that the caller's timer fires before the node's reply arrives.
    cluster.faults(1).set_link(SECOND / 100, 1_000_000_000);
    let node = own.get_or_init(|| cluster.configuration().nodes()[0].clone()).clone();
    (cluster, node)
}

#[track_caller]
fn assert_mentions(error: &NodeError, words: &[&str]) {
    let text = format!("{error:#}");
    assert!(words.iter().all(|word| text.contains(word)), "{text}");
}

#[tokio::test(start_paused = true)]
async fn timeout_waiting_for_turn_names_blocking_handler_and_logs_warning() {
    for &way in WAYS {
        let World { node, .. } = &World::with_service(way, Some(stalls(Arc::default()))).await;
        let (log, _guard) = Log::capture(Level::WARN);

        let unblocked_timeout = NodeTarget::rpc(node, &HANG, ()).await.unwrap_err();
        assert!(!format!("{unblocked_timeout:#}").contains("release"));

        for timeout in [SECOND / 10, 20 * SECOND, SECOND] {
            let error = NodeTarget::rpc(node, &PING, ()).timeout(timeout).await.unwrap_err();
            assert_mentions(&error, &[HANG.name(), "`concurrent`", "ctx.release()"]);
        }
        assert_eq!(log.take_lines(HANG.name()).len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_caused_by_limit_names_the_limit_and_suggests_a_working_fix() {
    let (_cluster, node) = node(|| {
        Server::builder()
            .max_concurrent_handlers(NEST.name(), 1)
            .max_concurrent_handlers(HANG_BESIDE.name(), 1)
    })
    .await;
    let nest = |key| join_all([(); 3].map(|()| NodeTarget::rpc(&node, &NEST, key)));

    for result in nest(0).await {
        assert_mentions(&result.unwrap_err(), &[NEST.name(), "`max_concurrent_handlers`", "order key"]);
    }

    assert!(nest(1).await.iter().all(Result::is_ok));

    let unblocked_timeout = NodeTarget::rpc(&node, &HANG_BESIDE, ()).await.unwrap_err();
    assert!(!format!("{unblocked_timeout:#}").contains("max_concurrent"));

    let error = NodeTarget::rpc(&node, &HANG_BESIDE, ()).await.unwrap_err();
    assert_mentions(&error, &[HANG_BESIDE.name(), "`max_concurrent_handlers`"]);
}

#[tokio::test(start_paused = true)]
async fn requests_waiting_for_one_limit_do_not_consume_another() {
    let (_cluster, node) =
        node(|| Server::builder().max_concurrent_requests(8).max_concurrent_handlers(NEST_BESIDE.name(), 2))
            .await;

    for result in join_all([(); 20].map(|()| NodeTarget::rpc(&node, &NEST_BESIDE, 0))).await {
        result.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_trigger_rate_limited_redials_unless_backoff_is_set() {
    for (backoff, key, expected_dials) in
        [(None, 0, 30..45), (None, 1, 30..45), (Some(Backoff::default()), 0, 8..25)]
    {
        let network = Network::new();
        let dials = Arc::new(AtomicUsize::new(0));
        let dialled = network.clone();
        let counted = dials.clone();
        let builder = Configuration::builder().nodes(["node:1"]).jitter_seed(1).connector(move |address| {
            counted.fetch_add(1, SeqCst);
            let network = dialled.clone();
            async move { network.connect(address).await }
        });
        let nodes = backoff
            .into_iter()
            .fold(builder, gorums_core::ConfigurationBuilder::backoff)
            .connect_lazy()
            .unwrap();

        let ping = || NodeTarget::rpc(&nodes.nodes()[0], &PING, ()).order_key(key);
        ping().await.unwrap_err();
        let start = Instant::now();
        for _ in 0..600 {
            ping().await.unwrap_err();
            sleep(SECOND / 20).await;
        }
        assert_eq!(start.elapsed(), 30 * SECOND, "calls should fail immediately");
        assert!(expected_dials.contains(&dials.load(SeqCst)), "{dials:?}");

        dials.store(0, SeqCst);
        sleep(30 * SECOND).await;
        assert!(dials.swap(0, SeqCst) < 25, "without calls");

        ping().wait_for_ready(true).timeout(30 * SECOND).await.unwrap_err();
        assert!(expected_dials.contains(&dials.load(SeqCst)), "{dials:?} for a call that waits");
    }
}

#[tokio::test(start_paused = true)]
async fn server_can_drop_abandoned_handlers() {
    fn dropping() -> ServerBuilder {
        Server::builder().max_concurrent_requests(1).drop_abandoned_handlers(true)
    }

    for server in [dropping, || dropping().interceptor(gorums_core::TraceHandlers::new())] {
        let (cluster, node) = node(server).await;
        for method in [&HANG, &HANG_BESIDE] {
            let hang = || NodeTarget::rpc(&node, method, ());
            assert!(hang().await.unwrap_err().is_ambiguous());
            tokio::time::timeout(SECOND, hang().no_timeout()).await.unwrap_err();

            let cut_off = hang().no_timeout().send();
            sleep(SECOND).await;
            cluster.faults(1).reset();
            cut_off.await.unwrap_err();
            NodeTarget::rpc(&node, &PING, ()).await.unwrap();
        }

        cluster.finish().await;
    }
}

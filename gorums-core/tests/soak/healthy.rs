//! Under ordinary load and with default options, no call fails and no healthy node misses a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use gorums_core::{
    CallType, Configuration, Method, Methods, Server, ServerContext, ServerHandle, Service, System,
};
use test_support::soak::{alone, is_soak, length, median, report, resident_bytes, take_peak_mib};
use test_support::{MS, SECOND};
use tokio::time::{Instant, sleep};

use crate::common::{OnConfiguration, eventually, spawn_tcp};

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Value {
    #[prost(bytes = "bytes", tag = "1")]
    pub bytes: Bytes,
}

pub(crate) const WRITE: Method<Value, ()> = Method::prost("load.Store.Write", CallType::QuorumCall);
/// A write whose handler releases its turn and then waits for a millisecond.
pub(crate) const WRITE_SLOWLY: Method<Value, ()> =
    Method::prost("load.Store.WriteSlowly", CallType::QuorumCall);
/// A method whose handler releases its turn and then writes to all members.
const FORWARD: Method<Value, ()> = Method::prost("load.Store.Forward", CallType::QuorumCall);
const TELL: Method<Value, ()> = Method::prost("load.Store.Tell", CallType::Multicast);

/// A service that counts its writes.
#[derive(Clone, Default)]
pub(crate) struct Store {
    pub(crate) written: Arc<AtomicU64>,
    members: Option<Configuration>,
    /// How long each write takes.
    pause: Option<Duration>,
}

impl Store {
    /// Creates a store that takes `pause` for each write.
    pub(crate) fn slow(pause: Duration) -> Self {
        Self { pause: Some(pause), ..Self::default() }
    }
}

impl Service for Store {
    const NAME: &'static str = "load.Store";

    fn register(self, methods: &mut Methods) {
        let store = Arc::new(self);
        let write = |store: Arc<Self>, ctx: ServerContext, _: Value| async move {
            // Keep the context alive, so that the handler holds its turn.
            let _ctx = ctx;
            if let Some(pause) = store.pause {
                sleep(pause).await;
            }
            store.written.fetch_add(1, Relaxed);
            Ok(())
        };
        methods.two_way(&WRITE, &store, write);

        methods.two_way(&WRITE_SLOWLY, &store, |store, ctx, _| async move {
            ctx.release();
            sleep(MS).await;
            store.written.fetch_add(1, Relaxed);
            Ok(())
        });

        methods.one_way(&TELL, &store, |store, _, _| async move {
            store.written.fetch_add(1, Relaxed);
        });

        methods.two_way(&FORWARD, &store, |store, ctx, value| async move {
            ctx.release();
            let members = store.members.as_ref().unwrap();
            // Inherit the outer call's timeout, which is longer in unoptimized builds.
            Ok(members.quorum_call(&WRITE, value).timeout(ctx.remaining().unwrap()).all().await?)
        });
    }
}

/// Three TCP servers with default options, and a configuration that contains them.
pub(crate) struct Stores {
    pub(crate) nodes: Vec<Store>,
    pub(crate) configuration: Configuration,
    servers: Vec<ServerHandle>,
}

impl Stores {
    pub(crate) async fn start() -> Self {
        let mut nodes = Vec::new();
        let mut servers = Vec::new();
        let mut addresses = Vec::new();
        for _ in 0..3 {
            let store = Store::default();
            let (address, server) = spawn_tcp(Server::builder().add_service(store.clone())).await;
            nodes.push(store);
            servers.push(server);
            addresses.push(address);
        }

        let configuration = Configuration::builder().nodes(addresses).connect().await.unwrap();
        Self { nodes, configuration, servers }
    }

    /// Waits for every node to handle `count` requests, and asserts that none was missed.
    async fn assert_all_handled(&self, what: &str, count: u64) {
        for (index, node) in self.nodes.iter().enumerate() {
            let missing = || count - node.written.load(Relaxed).min(count);
            let start = Instant::now();
            while missing() > 0 && start.elapsed() < 10 * SECOND {
                sleep(5 * MS).await;
            }

            let stats = self.configuration.nodes()[index].stats();
            assert_eq!(node.written.load(Relaxed), count, "{what}: node {} of {stats:?}", index + 1);
            assert_eq!(stats.missed, 0, "{what}: {stats:?}");
        }
    }

    pub(crate) async fn stop(self) {
        self.configuration.abort().await;
        join_all(self.servers.iter().map(ServerHandle::abort)).await;
    }
}

pub(crate) fn value(len: usize) -> Value {
    Value { bytes: vec![7; len].into() }
}

/// Runs `count` callers that each wait for one call before making the next. Returns the number of successful
/// calls, and panics if any call fails.
pub(crate) async fn callers<F: Future<Output = Result<(), String>> + Send>(
    what: &str,
    count: usize,
    call: impl Fn() -> F + Clone + Send + Sync + 'static,
) -> u64 {
    let end = Instant::now() + length(500 * MS, SECOND);
    let caller = || {
        let call = call.clone();
        tokio::spawn(async move {
            let mut succeeded = 0;
            while Instant::now() < end {
                call().await?;
                succeeded += 1;
            }
            Ok::<u64, String>(succeeded)
        })
    };

    let succeeded = join_all((0..count).map(|_| caller())).await.into_iter().map(|result| result.unwrap());
    succeeded.map(|result| result.unwrap_or_else(|error| panic!("{what}: {error}"))).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn ordinary_load_is_never_rejected_and_reaches_every_node() {
    let _alone = alone().await;
    // The allocator may still hold memory from earlier tests.
    let before = resident_bytes().unwrap_or(0) >> 20;
    for (method, len, count) in [
        (&WRITE, 100, 16),
        (&WRITE, 100, 64),
        (&WRITE, 100, 1_000),
        (&WRITE, 16, 5_000),
        (&WRITE, 16 << 10, 256),
        (&WRITE, 64 << 10, 64),
        (&WRITE, 1 << 20, 4),
        (&WRITE, (4 << 20) - 200, 4),
        (&WRITE_SLOWLY, 100, 256),
        (&WRITE_SLOWLY, 100, 400),
    ] {
        let what = format!("{} of {len} B, {count} callers", method.name());
        let stores = Stores::start().await;
        let configuration = stores.configuration.clone();
        let request = value(len);
        let call = move || {
            let call = configuration.quorum_call(method, request.clone()).majority();
            async { call.await.map_err(|error| error.to_string()) }
        };

        take_peak_mib();
        let start = Instant::now();
        let succeeded = callers(&what, count, call).await;
        let rate = succeeded as f64 / start.elapsed().as_secs_f64();
        stores.assert_all_handled(&what, succeeded).await;

        let grown = take_peak_mib().map(|peak| peak.saturating_sub(before));
        report(&what, &format!("{succeeded} succeeded, {rate:.0}/s, memory grown by at most {grown:?} MiB"));
        // In addition to what the callers hold, each of the three nodes may use 27 MiB: 16 for its queue, 3
        // for requests being written, 4 for its window and 4 for one message. This assumes an idle machine,
        // where round trips are too short for the window to grow.
        let allowed = 3 * 27 + ((count * len) >> 20) as u64;
        assert!(!is_soak() || grown.is_none_or(|grown| grown <= allowed), "{what}: {grown:?} MiB");

        stores.stop().await;
    }
}

/// Adding far more callers than are needed to saturate the nodes does not reduce throughput.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn throughput_does_not_collapse_under_many_callers() {
    let _alone = alone().await;
    let stores = Stores::start().await;
    let rate_of = async |count| {
        let configuration = stores.configuration.clone();
        let request = value(16);
        let call = move || {
            let call = configuration.quorum_call(&WRITE, request.clone()).majority();
            async { call.await.map_err(|error| error.to_string()) }
        };
        let start = Instant::now();
        callers("many callers", count, call).await as f64 / start.elapsed().as_secs_f64()
    };

    let mut ratios = [Vec::new(), Vec::new()];
    let mut before = rate_of(256).await;
    for _ in 0..length(3, 45) {
        // A machine's speed varies from second to second, so measure the baseline just before and after each
        // load.
        for (ratios, count) in ratios.iter_mut().zip([1_000, 5_000]) {
            let rate = rate_of(count).await;
            let after = rate_of(256).await;
            report(
                &format!("calls per second with 256, {count} and 256 callers"),
                &format!("{:.0?}", [before, rate, after]),
            );
            ratios.push(rate / before.midpoint(after));
            before = after;
        }
    }

    let ratios = ratios.map(|mut ratios| median(&mut ratios));
    report("median throughput relative to 256 callers", &format!("{ratios:.2?}"));
    let least = length(0.4, 0.9);
    assert!(ratios.iter().all(|ratio| *ratio >= least), "{ratios:.2?}");
    stores.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn awaited_multicasts_reach_every_node() {
    let _alone = alone().await;
    let stores = Stores::start().await;
    let configuration = stores.configuration.clone();
    let request = value(100 << 10);
    let call = move || {
        let call = configuration.multicast(&TELL, request.clone());
        async { call.all().await.map_err(|error| error.to_string()) }
    };

    let succeeded = callers("multicasts", 16, call).await;
    stores.assert_all_handled("multicasts", succeeded).await;
    report("multicasts of 100 KiB, 16 callers", &format!("{succeeded} succeeded"));
    stores.stop().await;
}

/// A client with a single caller gets its share of a server that another client keeps busy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn clients_share_a_server_fairly() {
    let _alone = alone().await;
    let stores = Stores::start().await;
    let addresses = stores.configuration.iter().map(gorums_core::Node::address);
    let light = Configuration::builder().nodes(addresses).connect().await.unwrap();

    let call = |configuration: &Configuration| {
        let configuration = configuration.clone();
        move || {
            let call = configuration.quorum_call(&WRITE, value(100)).all();
            async { call.await.map_err(|error| error.to_string()) }
        }
    };

    let (heavy, light) =
        tokio::join!(callers("heavy", 1_000, call(&stores.configuration)), callers("light", 1, call(&light)));

    report("one caller competing with another client's 1,000", &format!("{light} and {heavy} calls"));
    // The single caller gets at least half as many calls as each of the other client's callers.
    assert!(light > heavy / 2_000, "{light} and {heavy}");
    assert!(light > 5, "{light} and {heavy}");
    stores.stop().await;
}

/// The queue limit does not apply to requests whose caller still holds the call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn calls_succeed_when_many_are_sent_before_any_is_awaited() {
    let _alone = alone().await;
    let stores = Stores::start().await;

    let sent: Vec<_> =
        (0..10_000).map(|_| stores.configuration.quorum_call(&WRITE, value(100)).send()).collect();
    for replies in sent {
        replies.majority().await.unwrap();
    }

    stores.assert_all_handled("sent ahead", 10_000).await;
    stores.stop().await;
}

/// Members call one another, and their handlers in turn call all members, without deadlocking.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn members_call_one_another_without_deadlock() {
    let _alone = alone().await;
    // There are more callers than handler slots, so the members would deadlock if waiting handlers counted
    // towards the limit.
    for (method, count) in [(&WRITE, 64), (&FORWARD, length(1_200, 2_000))] {
        let what = format!("{} by {count} callers at each member", method.name());
        let stores: [Store; 3] = Default::default();
        let members = System::local_cluster(3).await.unwrap().into_iter().zip(&stores);
        let systems: Vec<_> = members
            .map(|(bound, store)| {
                let members = Some(bound.configuration().clone());
                bound.add_service(Store { members, ..store.clone() }).serve()
            })
            .collect();

        let calls = systems.iter().map(|system| {
            let configuration = system.configuration().clone();
            let call = move || {
                let call = configuration.quorum_call(method, value(16));
                // An unoptimized build is too slow for the default timeout.
                let call = if is_soak() { call } else { call.timeout(30 * SECOND) }.majority();
                async { call.await.map_err(|error| error.to_string()) }
            };
            callers(&what, count, call)
        });
        let succeeded: u64 = join_all(calls).await.into_iter().sum();

        let expected = if method.name() == FORWARD.name() { 9 * succeeded } else { 3 * succeeded };
        let written = || stores.iter().map(|store| store.written.load(Relaxed)).sum::<u64>();
        eventually(&what, || written() >= expected).await;
        assert!(stores.iter().all(|store| store.written.load(Relaxed) == expected / 3), "{what}");
        for system in &systems {
            assert!(system.configuration().iter().all(|node| node.stats().missed == 0), "{what}");
        }

        report(&what, &format!("{succeeded} succeeded"));
        for system in systems {
            system.stop().await.unwrap();
        }
    }
}

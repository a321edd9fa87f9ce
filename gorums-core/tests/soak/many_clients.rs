//! Many clients serve callbacks for one server. The server must release all resources that it holds for a
//! client, no matter how the client disconnects.
//!
//! To run the long versions over TCP and print their measurements:
//!
//! `GORUMS_SOAK=1 cargo test --release -p gorums-core --test soak many_clients -- --ignored --test-threads=1
//! --nocapture`

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::common::{NOTE, OnConfiguration, OnNode, SAFE, Test, service_fn, text, within};
use futures_util::stream::select;
use gorums_core::testing::{Faults, Network, Proxy, Traffic};
use gorums_core::{Configuration, NodeErrorKind, Replies, Server, ServerHandle, ServerStats, Service};
use test_support::soak::{alone, length, report, resident_bytes};
use test_support::{MS, SECOND};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The default time to detect a dead peer: a ping every 10 s, plus 3 s to answer it.
const KEEPALIVE: Duration = Duration::from_secs(13);
/// Allows for the millisecond granularity of Tokio's timers, and for tasks to finish.
const MARGIN: Duration = Duration::from_millis(100);

/// Returns the service that each client runs. It counts notes and calls, and never answers a call.
fn callee(notes: Arc<AtomicU64>, calls: Arc<AtomicU64>) -> impl Service {
    service_fn(move |methods| {
        methods.one_way(&NOTE, &notes, |notes, _, _| async move {
            notes.fetch_add(1, Relaxed);
        });
        methods.two_way(&crate::common::ECHO, &calls, |calls, ctx, request| async move {
            calls.fetch_add(1, Relaxed);
            ctx.release();
            ctx.cancelled().await;
            Ok(request)
        });
    })
}

/// A server that is reachable over two links. The test can make the clients on the second link vanish.
struct World {
    server: ServerHandle,
    serving: JoinHandle<()>,
    links: Links,
    notes: Arc<AtomicU64>,
    calls: Arc<AtomicU64>,
}

enum Links {
    Memory { network: Network, faults: Faults },
    Tcp([Proxy; 2]),
}

const ADDRESSES: [&str; 2] = ["node:1", "node:2"];

impl World {
    fn in_memory() -> Self {
        let network = Network::new();
        let [near, far] = ADDRESSES.map(|address| network.listen(address));
        let faults = far.faults();
        let server = Server::builder().add_service(Test::new(1)).with_incoming(select(near, far));
        let handle = server.handle();
        let serving = tokio::spawn(async { server.serve().await.unwrap() });
        let links = Links::Memory { network, faults };
        Self { server: handle, serving, links, notes: Arc::default(), calls: Arc::default() }
    }

    async fn over_tcp() -> Self {
        let server = Server::builder().add_service(Test::new(1)).bind("127.0.0.1:0").await.unwrap();
        let proxy = async || Proxy::start(server.local_addr()).await.unwrap();
        let links = Links::Tcp([proxy().await, proxy().await]);
        let handle = server.handle();
        let serving = tokio::spawn(async { server.serve().await.unwrap() });
        Self { server: handle, serving, links, notes: Arc::default(), calls: Arc::default() }
    }

    /// Returns the fault controls for the second link.
    fn faults(&self) -> &Faults {
        match &self.links {
            Links::Memory { faults, .. } => faults,
            Links::Tcp([_, far]) => far,
        }
    }

    /// Creates a client that serves callbacks and connects over the given link.
    fn client(&self, link: usize) -> Configuration {
        let service = callee(self.notes.clone(), self.calls.clone());
        let builder = Configuration::builder().serve_callbacks(service).drain_timeout(10 * MS);
        match &self.links {
            Links::Memory { network, .. } => {
                builder.connector(network.clone()).nodes([ADDRESSES[link]]).connect_lazy()
            }
            Links::Tcp(proxies) => builder.nodes([proxies[link].address().to_string()]).connect_lazy(),
        }
        .unwrap()
    }

    /// Connects `count` clients, half of them over each link.
    async fn clients(&self, count: usize) -> Vec<Configuration> {
        let clients: Vec<_> = (0..count).map(|client| self.client(client * 2 / count)).collect();
        for client in &clients {
            within("a connection", client.wait_connected()).await.unwrap();
        }
        let all = self.server.wait_for_clients(|clients| clients.len() == count);
        within("all clients are known", all).await.unwrap();
        clients
    }

    async fn end(self) {
        self.server.shutdown().await;
        self.serving.await.unwrap();
    }
}

/// Returns the stats expected of a server with the given numbers of clients and calls in flight.
fn with_clients(clients: usize, calls: usize) -> ServerStats {
    let mut stats = ServerStats::default();
    stats.connections = clients;
    stats.streams = clients;
    stats.named_clients = clients;
    stats.calls = calls;
    stats
}

/// Sends a multicast to every client, then makes half of them vanish without closing, each with a call in
/// flight. Asserts that the server releases their resources within the keepalive time, and leaves the other
/// clients untouched.
async fn half_vanish(world: World, count: usize) -> Duration {
    let _alone = alone().await;
    let mut clients = world.clients(count).await;
    let server = world.server.clone();
    let everybody = server.clients();
    assert_eq!(server.stats(), with_clients(count, 0));

    everybody.multicast(&NOTE, text("to all")).all().await.unwrap();
    let notes = world.notes.clone();
    crate::common::soon("the multicast", 10 * SECOND, || notes.load(Relaxed) == count as u64).await;

    // Start one quorum call to all clients and one call to each. None of them is answered.
    let replies = everybody.quorum_call(&crate::common::ECHO, text("hang")).timeout(1_000 * SECOND).send();
    let calls: Vec<_> = everybody.iter().map(call).collect();
    assert_eq!(server.stats().calls, 1 + count);
    assert_eq!(everybody.pending(), 1 + count);

    // A request that is still queued when its connection breaks would fail with `Unavailable` instead.
    let have_arrived = || world.calls.load(Relaxed) == 2 * count as u64;
    crate::common::soon("both calls reach every client", 10 * SECOND, have_arrived).await;

    world.faults().set_both(Traffic::Drop);
    let start = Instant::now();
    // The clients vanish as if their machines had lost power: the server never sees them close.
    let vanished = clients.drain(count / 2..).map(|client| async move { client.abort().await });
    futures_util::future::join_all(vanished).await;

    let left = with_clients(count - count / 2, 1 + count - count / 2);
    let gone = || server.stats() == left && server.clients().len() == clients.len();
    while !gone() {
        assert!(start.elapsed() < KEEPALIVE + length(MARGIN, SECOND), "left: {:?}", server.stats());
        tokio::time::sleep(10 * MS).await;
    }
    let took = start.elapsed();
    assert!(took > 3 * SECOND, "the vanished clients were detected after {took:?}, before any ping was due");
    assert_lost(replies, count / 2).await;

    for call in calls.into_iter().skip(count / 2) {
        let error = within("a call to a client that has vanished", call).await.unwrap().unwrap_err();
        assert!(matches!(error, NodeErrorKind::ConnectionLost), "{error:?}");
    }
    assert_eq!(server.stats().calls, count - count / 2, "the calls to the other clients should continue");

    // The remaining clients are unaffected.
    let rest = server.clients();
    assert!(
        rest.node_ids().eq(everybody.node_ids().take(count - count / 2)),
        "only the first half should remain"
    );
    rest.multicast(&NOTE, text("to the rest")).all().await.unwrap();
    let all = (count + count - count / 2) as u64;
    crate::common::soon("the second multicast", 10 * SECOND, || notes.load(Relaxed) == all).await;
    for client in &clients {
        assert_eq!(client.nodes()[0].stats().connections, 1, "a remaining client had to reconnect");
    }

    for client in clients {
        client.abort().await;
    }
    crate::common::soon("the end", 10 * SECOND, || server.stats() == ServerStats::default()).await;
    assert!(server.clients().is_empty());
    drop((everybody, rest));
    world.end().await;
    took
}

type Call = JoinHandle<Result<(), NodeErrorKind>>;

/// Starts a call that is never answered. Clients are numbered in the order in which they connected.
fn call(client: &gorums_core::Node) -> Call {
    let call = client.rpc(&crate::common::ECHO, text("hang")).timeout(1_000 * SECOND).send();
    tokio::spawn(async { call.await.map(|_| ()).map_err(|error| error.kind().clone()) })
}

/// Asserts that the quorum call reports exactly `lost` lost connections.
async fn assert_lost(mut replies: Replies<crate::common::Text>, lost: usize) {
    for _ in 0..lost {
        let reply = within("a reply", replies.next()).await.unwrap();
        let error = reply.result.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
    }
    assert!(futures_util::FutureExt::now_or_never(replies.next()).is_none());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: runs for a fixed time"]
async fn server_cleans_up_when_half_of_a_thousand_clients_vanish_in_memory() {
    half_vanish(World::in_memory(), 1_000).await;
}

/// Uses the real clock, so it has to wait out the keepalive time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn server_cleans_up_when_half_of_a_thousand_clients_vanish_over_tcp() {
    let took = half_vanish(World::over_tcp().await, 1_000).await;
    report("1,000 clients over TCP, of which 500 vanish", &format!("gone from all tables after {took:.1?}"));
}

/// How a client disconnects.
#[derive(Clone, Copy, Debug)]
enum Leave {
    Close,
    Abort,
    Drop,
    Reset,
}

/// Clients repeatedly connect, receive calls and disconnect. Asserts that the server retains nothing for
/// them.
async fn churn(world: World, rounds: usize, per_round: usize) {
    let _alone = alone().await;
    let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let server = world.server.clone();
    let mut resident = Vec::new();
    for round in 0..rounds {
        let leave = [Leave::Close, Leave::Abort, Leave::Drop, Leave::Reset][round % 4];
        let clients: Vec<_> = (0..per_round).map(|_| world.client(1)).collect();
        for client in &clients {
            let node = &client.nodes()[0];
            within("a call", node.rpc(&SAFE, text("x"))).await.unwrap_or_else(|e| panic!("{leave:?}: {e}"));
        }

        let known = within("known", server.wait_for_clients(|known| known.len() == per_round)).await.unwrap();
        known.multicast(&NOTE, text("x")).all().await.unwrap();
        let unanswered = known.quorum_call(&crate::common::ECHO, text("hang")).send();

        if matches!(leave, Leave::Reset) {
            world.faults().reset();
        }
        for client in clients {
            match leave {
                Leave::Close => client.close().await,
                Leave::Abort | Leave::Reset => client.abort().await,
                Leave::Drop => drop(client),
            }
        }
        drop((known, unanswered));

        let what = format!("after {leave:?} in round {round}");
        crate::common::soon(&what, 10 * SECOND, || server.stats() == ServerStats::default()).await;
        assert!(server.clients().is_empty(), "{what}");
        if round == rounds / 2 || round == rounds - 1 {
            resident.extend(resident_bytes());
        }
    }

    let alive = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    crate::common::soon("tasks", 10 * SECOND, || alive() <= tasks).await;
    if let [half, full] = resident[..] {
        let grown = full.saturating_sub(half);
        let figures =
            format!("{} clients: grown by {} KiB in the second half", rounds * per_round, grown >> 10);
        report("clients that come and go", &figures);
        // Leaking 1 KiB for each of 5,000 clients would add up to 5 MiB.
        assert!(grown < 4 << 20, "{figures}");
    }
    world.end().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: runs for a fixed time"]
async fn client_churn_leaks_nothing_in_memory() {
    churn(World::in_memory(), length(30, 400), 25).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn client_churn_leaks_nothing_over_tcp() {
    churn(World::over_tcp().await, length(8, 400), 25).await;
}

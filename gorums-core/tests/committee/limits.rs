//! Per-peer limits on requests, bytes, connections and memory.

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream;
use gorums::{ClientTls, Code, Node, NodeError, PeerLimits, PinnedKeys, Server, ServerBuilder};
use tokio::time::{Instant, sleep};

use crate::service::{CallsNodeClient, assert_rejected, assert_served};
use crate::world::{Member, World, committee, id, key, settle};
use crate::{MIB, MS, SECOND, assert_contains};

/// Starts three members and lets them connect. The first one uses `server`.
pub async fn start(world: &World, server: ServerBuilder) -> [Member; 3] {
    let all = committee(&[1, 2, 3]);
    let members = [world.start_with(key(1), &all, server), world.start(2, &all), world.start(3, &all)];
    settle().await;
    members
}

/// Returns three routes to the first member: two order keys, and a callback.
pub fn routes(from: &Member) -> [Node; 3] {
    [from.node(1), from.node(1).with_order_key(1), from.back_to(1).nodes()[0].clone()]
}

fn assert_exhausted(error: &NodeError, reason: &str) {
    assert_contains(error, reason);
    assert_eq!(error.status().unwrap().code(), Code::ResourceExhausted, "{error:#}");
    assert!(!error.is_ambiguous(), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn request_rate_limit_is_shared_by_all_routes() {
    for world in World::standalone_and_mounted() {
        let server = Server::builder().peer_limits(PeerLimits::new().requests_per_second(50));
        let [first, flooder, third] = start(&world, server).await;

        let flood = async || {
            let results =
                join_all(routes(&flooder).iter().cycle().take(300).map(|node| node.who(0).into_future()))
                    .await;
            let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
            for error in &errors {
                assert_exhausted(error, "node 2 is over its limit of 50 requests per second");
            }
            assert_eq!(first.journal.take().len(), 300 - errors.len());
            300 - errors.len()
        };

        // Each new stream to a mounted server begins with a probe, which counts as a request.
        let probe = usize::from(world.is_mounted);
        assert_eq!(flood().await, 50 - probe);
        assert_served(&third.to(1), &first.journal).await;

        first.system.server().disconnect(id(2));
        sleep(200 * MS).await;
        assert_eq!(flood().await, 10, "reconnecting must not refill the token bucket");
    }
}

#[tokio::test(start_paused = true)]
async fn peer_that_ignores_rejections_is_throttled() {
    let server = Server::builder().peer_limits(PeerLimits::new().requests_per_second(1));
    let [_first, flooder, _third] = start(&World::default(), server).await;

    let start = Instant::now();
    let node = flooder.node(1);
    for _ in 0..60 {
        join_all((0..100).map(|_| node.who(0).into_future())).await;
    }

    assert!((1_800 * MS..2_200 * MS).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn byte_limit_throttles_without_closing_connection() {
    for world in World::standalone_and_mounted() {
        let server = Server::builder().peer_limits(PeerLimits::new().bytes_per_second(100_000));
        let [_first, sender, _third] = start(&world, server).await;
        let chunks = || stream::iter(vec![Bytes::from(vec![0; 10_000]); 100]);

        let start = Instant::now();
        let uploads = routes(&sender).map(|node| node.put_one(chunks()).timeout(60 * SECOND).into_future());
        for result in join_all(uploads).await {
            result.unwrap();
        }

        assert!((25 * SECOND..32 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn rejects_connections_over_the_limit() {
    let world = World::default();
    let [first, second, _third] =
        start(&world, Server::builder().peer_limits(PeerLimits::new().connections(2))).await;
    let [allowed, surplus] = [(); 2].map(|()| {
        let dialler = world.dialler().tls(ClientTls::pinned(&key(2), &PinnedKeys::default()));
        dialler.committee(&committee(&[1])).connect_lazy().unwrap()
    });

    assert_served(&allowed, &first.journal).await;
    assert_rejected(&surplus, &first.journal, "node 2 has reached its limit of 2 connections").await;
    assert_served(&second.to(1), &first.journal).await;

    allowed.close().await;
    sleep(6 * SECOND).await;
    assert_served(&surplus, &first.journal).await;
}

#[tokio::test(start_paused = true)]
async fn queued_and_running_requests_of_one_peer_are_limited_to_half_the_memory() {
    for is_concurrent in [false, true] {
        for world in World::standalone_and_mounted() {
            let [first, flooder, third] = start(&world, Server::builder().max_peer_memory(4 * MIB)).await;
            let memory = || first.system.server().stats().peer_memory;
            let data = Bytes::from(vec![0; MIB / 16]);
            let send =
                |node: &Node| if is_concurrent { node.hoard(data.clone()) } else { node.block(data.clone()) };

            let calls: Vec<_> = routes(&flooder)
                .iter()
                .cycle()
                .take(90)
                .map(|node| tokio::spawn(send(node).into_future()))
                .collect();
            settle().await;

            assert!((3 * MIB / 2..=2 * MIB + MIB / 8).contains(&memory()), "{}", memory());
            assert_served(&third.to(1), &first.journal).await;

            let rejected = join_all(calls.into_iter().filter(tokio::task::JoinHandle::is_finished)).await;
            assert!(rejected.len() >= 90 - 32);
            for result in rejected {
                assert_exhausted(&result.unwrap().unwrap_err(), "share of `max_peer_memory`");
            }

            drop((flooder, third));
            sleep(10 * SECOND).await;
            assert_eq!(memory(), 0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn peer_that_exhausts_memory_is_disconnected() {
    let [first, flooder, third] = start(&World::default(), Server::builder().max_peer_memory(MIB)).await;
    let node = flooder.node(1);
    let bystander = first.back_to(3);
    let reason = "node 2 was disconnected because it was using the most memory";

    // Exhaust the memory with an upload, then with a reply, and then with a single request.
    assert_contains(node.ignore(stream::repeat(Bytes::from(vec![0; 10_000]))).await.unwrap_err(), reason);
    settle().await;
    assert_contains(node.download(3 << 20).await.unwrap_err(), reason);
    settle().await;
    assert_contains(node.hoard(vec![0; 3 * MIB].into()).await.unwrap_err(), reason);
    assert_served(&bystander, &third.journal).await;
}

#[tokio::test(start_paused = true)]
async fn peer_just_below_memory_limit_does_not_starve_others() {
    let limit = MIB + MIB / 4;
    let [first, hog, third] = start(&World::default(), Server::builder().max_peer_memory(limit)).await;

    let upload = tokio::spawn(hog.node(1).ignore(stream::repeat(Bytes::from(vec![0; 10_000]))).into_future());
    settle().await;
    assert!(first.system.server().stats().peer_memory > limit - MIB / 6);
    assert!(!upload.is_finished());

    let call = tokio::spawn(third.node(1).hoard(vec![0; 50_000].into()).into_future());
    settle().await;
    assert!(!call.is_finished(), "{:?}", call.await);
    assert_contains(upload.await.unwrap().unwrap_err(), "because it was using the most memory");
}

#[tokio::test(start_paused = true)]
async fn throttled_message_uses_at_most_twice_its_size_in_memory() {
    for world in World::standalone_and_mounted() {
        let limits = PeerLimits::new().bytes_per_second(200_000);
        let server = Server::builder().peer_limits(limits).max_peer_memory(8 * MIB);
        let [first, sender, _third] = start(&world, server).await;

        let _large = sender.node(1).hoard(vec![0; MIB].into()).timeout(60 * SECOND).send();

        // The message takes over 4 s to arrive, after which the handler holds it in memory.
        let mut memory = Vec::new();
        for _ in 0..20 {
            sleep(300 * MS).await;
            sender.node(1).with_order_key(1).who(0).await.unwrap();
            memory.push(first.system.server().stats().peer_memory);
        }

        // At the peak, both the throttle and the reassembly buffer hold memory for the message.
        assert!((3 * MIB / 2..2 * MIB).contains(memory.iter().max().unwrap()), "{memory:?}");
        assert!((MIB..MIB + MIB / 4).contains(memory.last().unwrap()), "{memory:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn compressed_requests_count_at_their_uncompressed_size() {
    for (is_intercepted, is_queued) in [(false, false), (true, false), (false, true)] {
        let mut server = Server::builder().max_peer_memory(4 * MIB);
        if is_intercepted {
            server = server.interceptor(async |call, next: gorums::Next| {
                sleep(MS).await;
                next.run(call).await
            });
        }
        let [first, flooder, third] = start(&World::default(), server).await;

        let _turn = is_queued.then(|| flooder.node(1).block(Bytes::new()).timeout(100 * MS).send());
        let calls = [(); 20].map(|()| flooder.node(1).hoard_compressed(vec![0; MIB / 4].into()).send());
        settle().await;

        assert_eq!(first.journal.take().len(), 7, "just under half of the memory");
        assert_served(&third.to(1), &first.journal).await;

        let errors = join_all(calls).await.into_iter().filter_map(Result::err);
        let rejected: Vec<_> = errors.filter(|error| !error.is_ambiguous()).collect();
        assert_eq!(rejected.len(), 13);
        assert_exhausted(&rejected[0], "share of `max_peer_memory`");

        drop((flooder, third));
        sleep(10 * SECOND).await;
        assert_eq!(first.system.server().stats().peer_memory, 0);
    }
}

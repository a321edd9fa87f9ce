//! Calls with different order keys share a connection, but do not wait for one another.

use futures_util::{FutureExt, StreamExt};
use gorums_core::testing::{Network, Traffic};
use gorums_core::{CallOptions, Configuration, Connector, NodeErrorKind, System};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, split};
use tokio::time::{sleep, timeout};

use super::*;
use crate::common::{NOTE, OnConfiguration, OnNode, Test, text};

const BULK: u8 = 0;
const VOTES: u8 = 1;

/// A request does not wait for requests with another key, either in the queue or for the stream's window.
#[tokio::test(start_paused = true)]
async fn request_overtakes_queued_requests_with_another_key() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configure(|builder| builder.timeout(60 * SECOND)).unwrap();
    let node = configuration.node(1).unwrap();
    node.rpc(&ECHO, text("warm up")).await.unwrap();

    // Block the link, and send until the window is exhausted and requests start to queue.
    cluster.faults(1).set_both(Traffic::Hold);
    let long = "x".repeat(1 << 20);
    let mut calls = Vec::new();
    while node.stats().queue.queued == 0 {
        calls.push(node.rpc(&ECHO, text(&long)).send());
        tokio::task::yield_now().await;
    }

    let bulk = ["a", "b", "c", "d", "e", "f", "g"].map(|name| node.rpc(&ECHO, text(name)).send());
    let votes = ["vote 1", "vote 2"].map(|name| node.rpc(&ECHO, text(name)).order_key(VOTES).send());
    cluster.faults(1).set_both(Traffic::Forward);
    for call in calls.into_iter().chain(votes).chain(bulk) {
        call.await.unwrap();
    }

    let requests = nodes[0].requests.lock().unwrap().clone();
    let short: Vec<_> = requests.iter().filter(|text| text.len() < 10).collect();
    let first = short.iter().position(|text| *text == "vote 1").unwrap();
    assert_eq!(short[first..first + 3], ["vote 1", "vote 2", "a"], "{short:?}");

    let queue = node.stats().queue;
    assert_eq!(queue.offered, queue.sent + queue.dropped + queue.failed);
    assert_eq!(queue.queued, 0);
    assert_eq!(node.stats().connections, 1);
    assert_eq!(cluster.faults(1).connections(), 1);

    drop(configuration);
    cluster.finish().await;
}

/// A request is not blocked even if several other keys have filled their windows with requests that are
/// waiting for a handler.
#[tokio::test(start_paused = true)]
async fn full_windows_do_not_block_other_keys() {
    let (mut cluster, _) = flaky(1).await;
    let configuration = cluster.configure(|builder| builder.timeout(60 * SECOND)).unwrap();
    let node = configuration.node(1).unwrap();

    let send = |name: &str, key| node.rpc(&ECHO, text(name)).order_key(key).send();
    let mut flood = Vec::from([BULK, VOTES].map(|key| send("hang", key)));
    let long = "x".repeat(100_000);
    // Send gradually, because a partially received request does not count against the window.
    while node.stats().queue.queued < 4 {
        flood.extend([BULK, VOTES].map(|key| send(&long, key)));
        tokio::time::sleep(MS).await;
    }

    node.rpc(&ECHO, text("heartbeat")).order_key(2).timeout(SECOND).await.unwrap();
    drop((flood, configuration));
    cluster.finish().await;
}

/// The queue limit applies to each key separately.
#[tokio::test(start_paused = true)]
async fn each_key_has_its_own_queue_limit() {
    let (mut cluster, _) = flaky(1).await;
    let configuration = cluster.configure(|builder| builder.queue_limit(1)).unwrap();
    let node = configuration.node(1).unwrap();
    cluster.faults(1).set_both(Traffic::Hold);

    for key in [BULK, VOTES] {
        let send = || node.unicast(&NOTE, text("x")).order_key(key).send();
        send().unwrap();
        let refused = send().unwrap_err();
        assert!(matches!(refused.kind(), NodeErrorKind::QueueFull), "{refused}");
    }
    assert_eq!(node.stats().queue.queued, 2);

    cluster.faults(1).set_both(Traffic::Forward);
    drop(configuration);
    cluster.finish().await;
}

/// On both remote and local nodes, a hung handler blocks only the requests that share its order key.
#[tokio::test(start_paused = true)]
async fn handler_blocks_only_requests_with_the_same_key() {
    let (mut cluster, _) = flaky(1).await;
    let local = Configuration::builder().local_node(1, Flaky::default()).connect_lazy().unwrap();
    for configuration in [cluster.configuration(), local] {
        let hanging = configuration.quorum_call(&ECHO, text("hang")).send();
        let votes = configuration.with_options(CallOptions::new().order_key(VOTES));
        votes.quorum_call(&ECHO, text("vote 1")).all().await.unwrap();

        let mut behind = configuration.quorum_call(&ECHO, text("behind")).send();
        // A key that is set on the call overrides the configuration's key.
        let ordered = votes.quorum_call(&ECHO, text("behind too")).order_key(BULK).send();
        votes.quorum_call(&ECHO, text("vote 2")).all().await.unwrap();
        assert!(behind.next().now_or_never().is_none());

        drop(hanging);
        behind.all().await.unwrap();
        ordered.all().await.unwrap();
    }
    cluster.finish().await;
}

/// A call's key overrides the node handle's key, which in turn overrides the configuration's key.
#[tokio::test(start_paused = true)]
async fn node_handle_keeps_its_order_key() {
    let (mut cluster, nodes) = flaky(2).await;
    let votes = CallOptions::new().order_key(VOTES);
    let configuration = cluster.configure(|builder| builder.call_options(votes)).unwrap();
    let hanging = configuration.quorum_call(&ECHO, text("hang")).send();

    let node = configuration.node(1).unwrap();
    let other = node.with_order_key(2);
    other.rpc(&ECHO, text("x")).await.unwrap();
    node.with_order_key(BULK).rpc(&ECHO, text("x")).await.unwrap();
    node.with_order_key(VOTES).rpc(&ECHO, text("x")).order_key(BULK).await.unwrap();

    // A failover to the next node uses the handle's key too.
    let bulk = configuration.quorum_call(&ECHO, text("hang")).order_key(BULK).send();
    nodes[0].fail(1, Status::unavailable("not now"));
    assert_eq!(other.rpc(&ECHO, text("x")).failover(&configuration).await.unwrap().number, 2);

    drop((hanging, bulk, configuration));
    cluster.finish().await;
}

/// Each key's requests stay in order, even though both streams end with the connection.
#[tokio::test(start_paused = true)]
async fn all_keys_resume_in_order_after_a_reconnect() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();
    let send = |name: &str, key| node.rpc(&SAFE, text(name)).order_key(key).send();
    send("a", BULK).await.unwrap();
    send("1", VOTES).await.unwrap();

    for round in 0..5 {
        cluster.faults(1).set_both(Traffic::Hold);
        let calls = [("b", BULK), ("c", BULK), ("2", VOTES), ("3", VOTES)].map(|(name, key)| send(name, key));
        tokio::task::yield_now().await;
        cluster.faults(1).reset();
        cluster.faults(1).set_both(Traffic::Forward);
        for call in calls {
            call.await.unwrap_or_else(|error| panic!("round {round}: {error}"));
        }
    }

    // Idempotent requests may run twice, but never out of order.
    let requests = nodes[0].requests.lock().unwrap().clone();
    let received = |digits: bool| -> String {
        let has_key = |name: &&String| name.starts_with(|first: char| first.is_ascii_digit()) == digits;
        requests.iter().filter(has_key).map(String::as_str).collect()
    };
    let bulk = received(false);
    assert!(bulk.starts_with("abc"), "{requests:?}");
    assert_eq!(bulk.replace("bc", ""), "a", "{requests:?}");
    let votes = received(true);
    assert!(votes.starts_with("123"), "{requests:?}");
    assert_eq!(votes.replace("23", ""), "1", "{requests:?}");

    drop(configuration);
    cluster.finish().await;
}

/// While a node is down, calls with any key fail immediately. Once it is back, every key reconnects.
#[tokio::test(start_paused = true)]
async fn node_outage_and_recovery_apply_to_every_key() {
    let (mut cluster, _) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();
    let call = |key| node.rpc(&SAFE, text("x")).order_key(key).send();
    call(VOTES).await.unwrap();

    cluster.kill(1).await;
    while call(BULK).await.is_ok() || node.stats().queue.failed == 0 {
        tokio::time::sleep(SECOND).await;
    }

    for key in [BULK, VOTES, 2] {
        let error = timeout(SECOND, call(key)).await.expect("the call should fail immediately").unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{key}: {error}");
    }

    cluster.start(1).await;
    for key in [BULK, VOTES, 2] {
        node.rpc(&SAFE, text("x")).order_key(key).wait_for_ready(true).await.unwrap();
    }

    drop(configuration);
    cluster.finish().await;
}

/// Closing a configuration lets running calls finish, whatever their key.
#[tokio::test(start_paused = true)]
async fn closing_waits_for_every_key() {
    let (mut cluster, nodes) = flaky(1).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();
    let calls = [BULK, VOTES].map(|key| node.rpc(&ECHO, text("then hang")).order_key(key).send());
    while nodes[0].request_count() < 2 {
        tokio::task::yield_now().await;
    }

    let gate = nodes[0].gate.clone();
    let opened = async {
        tokio::time::sleep(100 * MS).await;
        gate.notify_waiters();
    };
    tokio::join!(configuration.close(), opened);
    for call in calls {
        call.await.unwrap();
    }
    cluster.finish().await;
}

/// Handlers can identify the calling member, whichever key it uses.
#[tokio::test]
async fn member_is_identified_on_every_key() {
    let bound = System::local_cluster(2).await.unwrap();
    let systems: Vec<_> = bound.into_iter().map(|bound| bound.add_service(Test::new(0)).serve()).collect();

    for key in [BULK, VOTES] {
        let call = systems[0].configuration().quorum_call(&ECHO, text("caller")).order_key(key);
        let replies = call.send().into_map().await;
        assert!(
            replies.values().all(|reply| reply.as_ref().is_ok_and(|reply| reply.text == "1")),
            "{replies:?}"
        );
    }

    for system in systems {
        system.stop().await.unwrap();
    }
}

/// A proxy may change its limit on streams at any time.
#[tokio::test(start_paused = true)]
async fn waiting_key_gets_a_stream_when_the_limit_is_raised() {
    const SETTINGS: u8 = 4;
    async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
        let mut frame = vec![0; 9];
        from.read_exact(&mut frame).await.ok()?;
        frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
        from.read_exact(&mut frame[9..]).await.ok().map(|_| frame)
    }

    let network = Network::new();
    let server = Server::builder().add_service(Test::new(1)).max_streams(16);
    tokio::spawn(server.serve_with_incoming(network.listen("node:1")));
    let mut relay = network.listen("relay:1");
    let nodes =
        Configuration::builder().nodes(["relay:1"]).connector(network.clone()).connect_lazy().unwrap();
    let node = nodes.node(1).unwrap();

    // The relay sends settings of its own, and hides the client's acknowledgements of them from the server.
    let (to_client, mut frames) = tokio::sync::mpsc::unbounded_channel::<Vec<u8>>();
    let forward = to_client.clone();
    tokio::spawn(async move {
        let (mut client_in, mut client_out) = split(relay.next().await.unwrap().unwrap().into_io());
        let (mut server_in, mut server_out) = split(network.connect("node:1".into()).await.unwrap());
        tokio::spawn(async move {
            while let Some(frame) = read_frame(&mut server_in).await {
                _ = forward.send(frame);
            }
        });
        tokio::spawn(async move {
            while let Some(frame) = frames.recv().await {
                _ = client_out.write_all(&frame).await;
            }
        });

        tokio::io::copy(&mut (&mut client_in).take(24), &mut server_out).await.unwrap();
        let mut has_acknowledged = false;
        while let Some(frame) = read_frame(&mut client_in).await {
            if frame[3..5] != [SETTINGS, 1] || !std::mem::replace(&mut has_acknowledged, true) {
                _ = server_out.write_all(&frame).await;
            }
        }
    });
    let set_limit =
        |streams| to_client.send(vec![0, 0, 6, SETTINGS, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, streams]).unwrap();

    node.rpc(&ECHO, text("x")).await.unwrap();
    set_limit(1);
    sleep(SECOND).await;
    let mut call = tokio::spawn(node.rpc(&ECHO, text("x")).order_key(VOTES).into_future());
    timeout(SECOND, &mut call).await.unwrap_err();

    set_limit(2);
    timeout(SECOND / 10, call).await.unwrap().unwrap().unwrap();
}

/// Each key needs a stream, and the server limits the number of streams per client.
#[tokio::test(start_paused = true)]
async fn rejects_too_many_order_keys() {
    let server = |_| Server::builder().add_service(Flaky::default()).max_streams(2);
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();

    for key in [BULK, VOTES] {
        node.rpc(&ECHO, text("x")).order_key(key).await.unwrap();
    }

    let error = node.rpc(&ECHO, text("x")).order_key(2).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
    assert!(format!("{error:#}").contains("`max_streams`"), "{error:#}");
    node.rpc(&ECHO, text("x")).order_key(VOTES).await.unwrap();

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn only_calls_on_keys_over_the_stream_limit_fail() {
    let server = |_| Server::builder().add_service(Flaky::default()).max_streams(2);
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();

    let calls = (0..9).map(|key| node.rpc(&ECHO, text("x")).order_key(key));
    let errors: Vec<_> =
        futures_util::future::join_all(calls).await.into_iter().filter_map(Result::err).collect();
    assert_eq!(errors.len(), 7);
    assert!(errors.iter().all(|error| !error.is_ambiguous()), "{errors:?}");
    assert_eq!(node.stats().connections, 1);

    drop(configuration);
    cluster.finish().await;
}

/// The server's default limit on streams, and therefore on order keys.
const MAX_KEYS: u8 = 16;

/// Calls the node on `count` order keys concurrently, without a deadline. Returns the errors.
async fn call_on_keys(configuration: &Configuration, count: u8) -> Vec<gorums_core::NodeError> {
    let node = configuration.node(1).unwrap();
    let calls = (0..count).map(|key| node.rpc(&ECHO, text("x")).order_key(key).no_timeout().into_future());
    let results = timeout(60 * SECOND, futures_util::future::join_all(calls)).await;
    results.expect("a call hangs").into_iter().filter_map(Result::err).collect()
}

#[tokio::test(start_paused = true)]
async fn excess_keys_fail_if_opened_together_or_after_a_reconnect() {
    for (has_lean_frames, excess) in [(true, 1), (true, 5), (false, 1)] {
        let server = move |_| Server::builder().add_service(Test::new(1)).lean_frames(has_lean_frames);
        let mut cluster = Cluster::in_memory(1, server).await;
        let configuration = cluster.configuration();

        for phase in ["together", "after a reconnect"] {
            let start = tokio::time::Instant::now();
            let errors = call_on_keys(&configuration, MAX_KEYS + excess).await;

            assert_eq!(errors.len(), usize::from(excess), "{phase}: {errors:?}");
            assert!(start.elapsed() < 3 * SECOND, "{phase}: {:?}", start.elapsed());
            for error in errors {
                assert!(format!("{error:#}").contains("`max_streams`"), "{phase}: {error:#}");
                assert!(!error.is_ambiguous(), "{phase}: {error:#}");
            }

            cluster.faults(1).reset();
            tokio::time::sleep(10 * SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_connect_hook_fails_only_the_excess_key() {
    // The hook takes longer than the connect timeout.
    let hook = |_| tokio::time::sleep(4 * SECOND).map(Ok);
    let server = move |_| Server::builder().add_service(Test::new(1)).on_connect(hook);

    for excess in [0, 1] {
        let mut cluster = Cluster::in_memory(1, server).await;

        let errors = call_on_keys(&cluster.configuration(), MAX_KEYS + excess).await;

        assert_eq!(errors.len(), usize::from(excess), "{errors:?}");
    }
}

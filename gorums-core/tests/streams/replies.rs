//! A streaming handler is paced by the caller that reads its replies.

use futures_util::StreamExt;
use gorums_core::testing::Traffic;
use gorums_core::{Code, MailboxOverflow, NodeErrorKind, Replies};
use tokio::time::{Instant, sleep};

use crate::world::{DIALLED, MIB, Part, REMOTE, SECOND, WAYS, Way, World, cluster, get, ping};

/// Reads all replies, asserts that they are successful and in order, and returns their count.
async fn read(mut replies: Replies<Part>) -> u64 {
    let mut count = 0;
    while let Some(reply) = replies.next().await {
        assert_eq!(reply.result.unwrap().number, count);
        count += 1;
    }
    count
}

/// Starts a call for 10 replies, and returns once its handler is blocked waiting for credit.
async fn blocked(world: &World) -> Replies<Part> {
    let before = world.blobs.sent();
    let replies = get(&world.nodes, 10, MIB).send();
    sleep(2 * SECOND).await;
    assert_eq!(world.blobs.sent() - before, 4);
    replies
}

async fn assert_lost(replies: Replies<Part>) {
    let error = replies.into_map().await.pop_first().unwrap().1.map(drop).unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");
}

#[tokio::test(start_paused = true)]
async fn many_short_replies_all_arrive() {
    for &way in WAYS {
        let world = World::start(way).await;
        assert_eq!(read(get(&world.nodes, 40_000, 10).send()).await, 40_000);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_never_get_far_ahead_of_slow_reader() {
    let (cluster, nodes, blobs) = cluster::<3>().await;
    let mut replies = get(&nodes, 170, MIB).send();

    for read in 1..=510 {
        replies.next().await.unwrap().result.unwrap();
        // Read quickly at first, so that the windows grow.
        if read > 200 {
            sleep(SECOND / 10).await;
        }

        let ahead = blobs.iter().map(crate::world::Blobs::sent).sum::<u64>() - read;
        assert!(ahead < 32, "{ahead} MiB");
    }

    assert!(replies.next().await.is_none());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn blocked_handler_does_not_delay_other_calls() {
    for &way in WAYS {
        let world = World::start(way).await;
        let first = blocked(&world).await;
        let second = blocked(&world).await;

        ping(&world.nodes).await;
        assert_eq!(read(second).await, 10);
        assert_eq!(read(first).await, 10);
    }
}

#[tokio::test(start_paused = true)]
async fn blocked_handler_ends_when_its_call_does() {
    for &way in WAYS {
        let world = World::start(way).await;

        drop(blocked(&world).await);
        assert_eq!(world.blobs.ends().await, [Code::Cancelled]);

        let _unread = get(&world.nodes, 10, MIB).timeout(SECOND).send();
        assert_eq!(world.blobs.ends().await, [Code::DeadlineExceeded]);
    }
}

#[tokio::test(start_paused = true)]
async fn call_with_mailbox_never_blocks_handler() {
    for &way in WAYS {
        let world = World::start(way).await;
        let newest = get(&world.nodes, 10, MIB).mailbox(1, MailboxOverflow::KeepNewest).send();
        let all = get(&world.nodes, 20, MIB).mailbox(20, MailboxOverflow::Fail).send();
        sleep(10 * SECOND).await;

        assert_eq!(world.blobs.ends().await, [Code::Ok; 2]);
        assert_eq!(newest.successes().map(|(_, part)| part.number).collect::<Vec<_>>().await, [9]);
        assert_eq!(read(all).await, 20);

        let mut value = blocked(&world).await.correctable(10);
        assert_eq!(world.blobs.ends().await, [Code::Ok]);
        assert_eq!(value.done().await.unwrap().number, 9);
    }
}

#[tokio::test(start_paused = true)]
async fn local_streaming_handler_yields_to_caller() {
    let world = World::start(Way::Local).await;
    let mut replies = get(&world.nodes, 100_000, 0).mailbox(1, MailboxOverflow::KeepNewest).send();
    assert!(replies.next().await.unwrap().result.unwrap().number < 1000);
}

#[tokio::test(start_paused = true)]
async fn streaming_call_keeps_receiving_credit_after_goaway() {
    for &way in REMOTE {
        let world = World::start(way).await;
        let replies = blocked(&world).await;

        world.front.go_away();
        sleep(SECOND).await;
        ping(&world.nodes).await;

        assert_eq!(read(replies).await, 10);
        sleep(2 * SECOND).await;
        assert_eq!(world.front.connections(), [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn both_ends_detect_broken_connection() {
    for &way in REMOTE {
        let world = World::start(way).await;
        let replies = blocked(&world).await;

        world.front.cut();
        assert_lost(replies).await;
        assert_eq!(world.blobs.ends().await, [Code::Cancelled]);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_only_for_callers_that_are_reading() {
    for &way in DIALLED {
        let world = World::start(way).await;
        let idle = blocked(&world).await;
        let busy = blocked(&world).await;

        let start = Instant::now();
        let ((), count) = tokio::join!(world.server.shutdown(), read(busy));

        assert_eq!(count, 10);
        assert!(start.elapsed() < 2 * SECOND);
        assert_lost(idle).await;
    }
}

#[tokio::test(start_paused = true)]
async fn configuration_keeps_granting_credit_while_it_closes() {
    for &way in DIALLED {
        let world = World::start(way).await;
        let replies = blocked(&world).await;

        let start = Instant::now();
        let later = async {
            sleep(SECOND / 10).await;
            read(replies).await
        };

        assert_eq!(tokio::join!(world.nodes.close(), later).1, 10);
        assert!(start.elapsed() < 2 * SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn window_grows_on_high_latency_link() {
    let (cluster, nodes, [blobs]) = cluster().await;
    cluster.faults(1).set_both(Traffic::Delay(SECOND / 10));

    let mut replies = get(&nodes, 1000, MIB / 4).send();
    assert_eq!(replies.by_ref().take(200).count().await, 200);
    sleep(10 * SECOND).await;
    assert!((32..=64).contains(&(blobs.sent() - 200)), "{}", blobs.sent());
}

#[tokio::test(start_paused = true)]
async fn callbacks_get_through_link_saturated_by_replies() {
    for (streams, round_trip) in [(1, 20), (4, 300)] {
        let (mut cluster, ..) = cluster::<1>().await;
        cluster.faults(1).set_link(round_trip * SECOND / 1_000, 100_000_000);
        let nodes =
            cluster.configure(|builder| builder.serve_callbacks(crate::world::Blobs::default())).unwrap();

        let readers: Vec<_> = (0..streams)
            .map(|_| tokio::spawn(read(get(&nodes, 10_000, 64 << 10).no_timeout().send())))
            .collect();

        for _ in 0..3 {
            sleep(2 * SECOND).await;
            let start = Instant::now();
            ping(&cluster.server(1).unwrap().clients()).await;
            assert!(start.elapsed() < SECOND, "{streams} streams: {:?}", start.elapsed());
        }

        readers.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

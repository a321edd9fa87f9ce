//! Rate limits do not affect a peer that stays within them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream;
use gorums::testing::Traffic;
use gorums::{Node, PeerLimits, Server};
use tokio::time::{Instant, sleep};

use crate::limits::{routes, start};
use crate::service::CallsNodeClient;
use crate::world::{World, address, committee, key, settle};
use crate::{MS, SECOND};

#[tokio::test(start_paused = true)]
async fn bulk_data_at_the_byte_limit_does_not_starve_other_streams() {
    for world in World::standalone_and_mounted() {
        let server = Server::builder().peer_limits(PeerLimits::new().bytes_per_second(100_000));
        let [first, sender, _third] = start(&world, server).await;

        let chunks = stream::iter(vec![Bytes::from(vec![0; 300_000]); 3]);
        let bulk = tokio::spawn(sender.node(1).put_one(chunks).order_key(2).no_timeout().into_future());
        while !bulk.is_finished() {
            for node in routes(&sender).into_iter().chain([first.node(2)]) {
                let start = Instant::now();
                node.who(0).await.unwrap();
                assert!(start.elapsed() < 100 * MS, "{:?}", start.elapsed());
            }
            sleep(500 * MS).await;
        }
        bulk.await.unwrap().unwrap();
    }
}

/// Sends 40 one-way messages per second for the given time, and returns how many were sent.
async fn send_steadily(node: &Node, time: Duration) -> usize {
    let count = time.as_millis() as usize / 25;
    for _ in 0..count {
        node.tell(0).await.unwrap();
        sleep(25 * MS).await;
    }
    count
}

/// Makes 400 concurrent calls, and returns how many succeed.
async fn flood(node: &Node) -> usize {
    join_all((0..400).map(|_| node.who(0).into_future())).await.into_iter().flatten().count()
}

#[tokio::test(start_paused = true)]
async fn steady_sender_loses_no_messages_to_network_stalls() {
    for world in World::standalone_and_mounted() {
        let server = Server::builder().peer_limits(PeerLimits::new().requests_per_second(50));
        let first = world.start_with(key(1), &committee(&[1]), server.allow_anonymous_clients());
        let dialler = world.dialler().connector(world.network.from("sender")).committee(&committee(&[1]));
        let node = dialler.connect().await.unwrap().nodes()[0].clone();
        let link = world.network.between("sender", &address(1));

        let mut sent = send_steadily(&node, SECOND).await;
        for stall in [5 * SECOND, 900 * MS, 2 * SECOND] {
            link.set_both(Traffic::Hold);
            sent += send_steadily(&node, stall).await;
            link.set_both(Traffic::Forward);
            sent += send_steadily(&node, 100 * MS).await;
        }

        settle().await;
        assert_eq!(first.journal.take().len(), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn larger_burst_is_allowed_only_after_short_pause_in_steady_traffic() {
    let server = Server::builder().peer_limits(PeerLimits::new().requests_per_second(50));
    let [_first, sender, _third] = start(&World::default(), server).await;
    let node = sender.node(1);

    for (steady_ms, silent_ms, admitted) in
        [(25, 5_000, 50), (0, 5_000, 50), (1_000, 3_975, 200), (1_000, 60_000, 50)]
    {
        settle().await;
        send_steadily(&node, steady_ms * MS).await;
        sleep(silent_ms * MS).await;
        assert_eq!(flood(&node).await, admitted, "steady for {steady_ms} ms, silent for {silent_ms} ms");
    }
}

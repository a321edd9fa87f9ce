//! Tests requests that are made after a token renewal, while an order key's stream with the old token is
//! still waiting to be accepted. The client holds these requests back.

use std::time::Duration;

use gorums_core::testing::Cluster;
use gorums_core::{Configuration, ConnectRequest, MetadataMap, NodeId, Server, Status};
use tokio::sync::watch;
use tokio::time::sleep;

use super::tokens::token;
use super::{FAR, GIGABIT};
use crate::common::{ECHO, MS, NOTE, OnNode, SECOND, Test, Text};

const MESSAGES: u64 = 40;
/// A queue limit with room for fewer than half of the messages.
const SMALL_QUEUE: usize = 16 << 10;
const DEFAULT_QUEUE: usize = 16 << 20;

const FIRST_TOKEN: u64 = 1;
/// The token with which the order key's stream is opened.
const OLD_TOKEN: u64 = 2;
const NEW_TOKEN: u64 = 3;

struct Fixture {
    _cluster: Cluster,
    nodes: Configuration,
    tokens: watch::Sender<MetadataMap>,
    /// The service that runs on node 2.
    receiver: Test,
}

impl Fixture {
    /// Starts two nodes. Node 1 rejects every token. Node 2 has the given round-trip time, and accepts the
    /// tokens in `accepted`. On return, node 1 has rejected the old token, and a stream to node 2 has just
    /// been opened with that token.
    async fn new(round_trip: Duration, queue_limit: usize, accepted: &'static [u64]) -> Self {
        let receiver = Test::new(2);
        let service = receiver.clone();
        let server = move |id: NodeId| {
            Server::builder().add_service(service.clone()).on_connect(move |client: ConnectRequest| {
                let presented = client.metadata().get("token");
                let is_known = accepted.iter().any(|number| presented == token(*number).get("token"));
                let is_accepted = id == 2 && is_known;
                async move { is_accepted.then_some(()).ok_or_else(|| Status::unauthenticated("unknown token")) }
            })
        };
        let mut cluster = Cluster::in_memory(2, server).await;
        cluster.faults(2).set_link(round_trip, GIGABIT);

        let tokens = watch::Sender::new(token(FIRST_TOKEN));
        let nodes = cluster
            .configure(|builder| builder.metadata_from(tokens.subscribe()).queue_limit(queue_limit))
            .unwrap();
        nodes.nodes()[1].rpc(&ECHO, message(0)).await.unwrap();
        tokens.send_replace(token(OLD_TOKEN));
        nodes.nodes()[0].rpc(&ECHO, message(0)).await.unwrap_err();

        nodes.nodes()[1].unicast(&NOTE, message(0)).order_key(1).send().unwrap();
        sleep(MS).await;
        Self { _cluster: cluster, nodes, tokens, receiver }
    }

    /// Renews the token, and then sends `count` one-way messages to node 2, numbered from 1.
    async fn renew_and_send(&self, count: u64) {
        self.tokens.send_replace(token(NEW_TOKEN));
        for number in 1..=count {
            self.nodes.nodes()[1].unicast(&NOTE, message(number)).order_key(1).send().unwrap();
            sleep(MS).await;
        }
    }

    /// Waits for the messages in flight, and returns the numbers of those that were sent after the renewal.
    async fn received(&self) -> Vec<u64> {
        sleep(10 * SECOND).await;
        let numbers = self.receiver.seen.numbers.lock().unwrap();
        numbers.iter().copied().filter(|number| *number > 0).collect()
    }
}

fn message(number: u64) -> Text {
    Text { text: "x".repeat(1_000), number }
}

#[tokio::test(start_paused = true)]
async fn held_messages_are_sent_before_the_queue_overflows() {
    let fixture = Fixture::new(FAR, SMALL_QUEUE, &[FIRST_TOKEN, OLD_TOKEN, NEW_TOKEN]).await;

    fixture.renew_and_send(MESSAGES).await;

    assert_eq!(fixture.received().await, (1..=MESSAGES).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn held_messages_are_sent_at_close() {
    let fixture = Fixture::new(1_200 * MS, DEFAULT_QUEUE, &[FIRST_TOKEN, OLD_TOKEN, NEW_TOKEN]).await;

    fixture.renew_and_send(MESSAGES).await;
    fixture.nodes.close().await;

    assert_eq!(fixture.received().await, (1..=MESSAGES).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn held_messages_use_the_new_token_if_the_node_rejects_the_old_one() {
    // The messages fill about a third of the queue.
    let fixture = Fixture::new(FAR, 8 * SMALL_QUEUE, &[FIRST_TOKEN, NEW_TOKEN]).await;

    fixture.renew_and_send(MESSAGES).await;

    assert_eq!(fixture.received().await, (1..=MESSAGES).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn close_delivers_held_messages_whichever_token_the_node_accepts() {
    for accepted in [&[FIRST_TOKEN, NEW_TOKEN][..], &[FIRST_TOKEN, OLD_TOKEN, NEW_TOKEN]] {
        for round_trip in [FAR, 1_200 * MS] {
            let fixture = Fixture::new(round_trip, DEFAULT_QUEUE, accepted).await;

            fixture.renew_and_send(1).await;
            fixture.nodes.close().await;

            assert_eq!(fixture.received().await, [1], "node 2 accepts {accepted:?} after {round_trip:?}");
        }
    }
}

//! Floods of one-way messages, immediately followed by calls.

use futures_util::future::join_all;
use gorums_core::{Configuration, Overflow};
use test_support::SECOND;
use test_support::soak::{alone, length, report};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::common::{OnConfiguration, OnNode, within};
use crate::tools::*;

/// The sender id of the calls that follow the flood.
const CALLER: u32 = 0;
/// The number of messages that a sender sends without yielding, which is more than the queue can hold.
const BURST: u64 = 300;
const CALLS: u64 = 100;

#[derive(Clone, Copy, Debug)]
enum Form {
    Unicast,
    Multicast,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn unicast_flood_loses_no_queued_messages_on_two_threads() {
    flood(Form::Unicast, "two threads").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs for a fixed time"]
async fn multicast_flood_loses_no_queued_messages_on_two_threads() {
    flood(Form::Multicast, "two threads").await;
}

#[tokio::test]
#[ignore = "slow: runs for a fixed time"]
async fn unicast_flood_loses_no_queued_messages_on_one_thread() {
    flood(Form::Unicast, "one thread").await;
}

#[tokio::test]
#[ignore = "slow: runs for a fixed time"]
async fn multicast_flood_loses_no_queued_messages_on_one_thread() {
    flood(Form::Multicast, "one thread").await;
}

/// G1, G5 and G6: senders with different overflow policies flood the nodes, and calls follow immediately.
/// Checks that no connection is lost, the counters add up, and every sent message is handled in order. The
/// calls must succeed in time, and only after all earlier messages.
async fn flood(form: Form, threads: &str) {
    let _alone = alone().await;
    let (mut cluster, nodes) = over_tcp(3).await;
    // The default queue is too large for the flood to fill it.
    let configuration = cluster.configure(|builder| builder.queue_limit(32 << 10)).unwrap();
    configuration.wait_connected().await.unwrap();

    let start = Instant::now();
    let until = start + length(SECOND, 60 * SECOND);
    // `DropOldest` evicts other senders' messages, so leave it out where all accepted messages must arrive.
    let policies = match form {
        Form::Unicast => [Overflow::Fail, Overflow::Wait, Overflow::DropNewest],
        Form::Multicast => [Overflow::Fail, Overflow::DropNewest, Overflow::DropOldest],
    };
    let senders = (1..).zip(policies).map(|(sender, policy)| {
        let sending = send(configuration.clone(), form, sender, policy, until);
        tokio::spawn(sending)
    });
    let accepted: Vec<u64> = join_all(senders).await.into_iter().map(Result::unwrap).collect();

    // The caller sends a burst too, so that its calls wait behind full queues.
    for number in 1..=BURST {
        let _ = configuration.multicast(&NOTE, item(4, number)).send();
    }
    let flooded: Vec<_> = configuration.iter().map(|node| node.stats().queue).collect();

    let end = Instant::now();
    for number in 1..=CALLS {
        let reply = configuration.quorum_call(&CALL, item(CALLER, number)).all().await.unwrap();
        assert_eq!(reply.number, number);
    }
    let took = end.elapsed();
    assert!(took < 5 * SECOND, "{CALLS} calls behind the flood took {took:?}");

    let mut offered = 0;
    let mut sent = 0;
    for ((node, soak), flooded) in configuration.iter().zip(&nodes).zip(flooded) {
        let handled = soak.handled.lock().unwrap();
        let counts = node.stats().queue;
        assert_eq!(node.stats().connections, 1, "{node} lost its connection");
        assert_eq!(counts.queued, 0, "{counts:?}");

        let messages = handled.count - handled.senders[&CALLER].count;
        assert_eq!(messages, flooded.sent + flooded.queued, "{node} lost messages: {flooded:?}");
        assert_eq!(handled.disorder, [], "out of order: (sender, number, previous number)");
        assert_eq!(handled.after_first_call, 0, "messages were handled after a call that was behind them");
        assert!(counts.dropped > 0, "the queue never overflowed: {counts:?}");
        assert!(counts.failed > 0, "the queue never overflowed: {counts:?}");

        if matches!(form, Form::Unicast) && node.id().get() == 1 {
            // These policies reject or drop only new messages, so an accepted message is never evicted.
            assert_eq!(handled.senders[&1].count, accepted[0], "a sender with `Fail` lost accepted messages");
            assert_eq!(handled.senders[&2].count, accepted[1], "a sender with `Wait` lost messages");
        }

        offered += counts.offered;
        sent += counts.sent;
    }

    assert_counters_add_up(&configuration);
    report(
        &format!("a flood, {form:?}, {threads}"),
        &format!("{offered} messages offered, {sent} sent; the {CALLS} calls behind them took {took:?}"),
    );

    drop(configuration);
    cluster.finish().await;
}

/// Sends messages until `until`, and returns how many of the sends reported success.
async fn send(
    configuration: Configuration,
    form: Form,
    sender: u32,
    policy: Overflow,
    until: Instant,
) -> u64 {
    let mut number = 0;
    let mut taken = 0;
    while Instant::now() < until {
        for _ in 0..BURST {
            number += 1;
            let message = item(sender, number);
            let is_taken = match (form, policy) {
                (Form::Unicast, Overflow::Wait) => {
                    let node = configuration.nodes()[0].clone();
                    within("room", node.unicast(&NOTE, message).overflow(policy)).await.is_ok()
                }
                (Form::Unicast, _) => {
                    // The other nodes receive messages only from the two senders that do not wait.
                    for node in &configuration.nodes()[1..] {
                        let _ = node.unicast(&NOTE, message.clone()).overflow(policy).send();
                    }
                    configuration.nodes()[0].unicast(&NOTE, message).overflow(policy).send().is_ok()
                }
                (Form::Multicast, _) => {
                    configuration.multicast(&NOTE, message).overflow(policy).send().is_ok()
                }
            };
            taken += u64::from(is_taken);
        }
        yield_now().await;
    }
    taken
}

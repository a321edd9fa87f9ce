//! Deciding calls with quorum rules, and the helper methods on `Replies`.

use crate::common::{COUNT, ECHO, MS, OnConfiguration, OnNode, SAFE, Text, Transport, faulty, number, text};
use futures_util::StreamExt;
use gorums_core::quorum::{self, OneOf, QuorumRule, Reason};
use gorums_core::{Configuration, ErrorClass, Node, NodeId, QuorumErrorKind, ReplySet, Stage};
use tokio::time::Instant;

fn ids(successes: &[(NodeId, Text)]) -> Vec<u32> {
    let mut ids: Vec<_> = successes.iter().map(|(node, _)| node.get()).collect();
    ids.sort_unstable();
    ids
}

/// Creates a call to which only nodes 1 and 2 reply. Node 3 hangs, which also blocks any later requests to
/// it.
fn two_reply(configuration: &Configuration) -> gorums_core::QuorumCall<Text, Text> {
    configuration.quorum_call(&ECHO, text("hang:3"))
}

/// Creates a call on which node 1 replies, node 2 fails and node 3 hangs.
fn fail_and_hang(configuration: &Configuration) -> gorums_core::QuorumCall<Text, Text> {
    configuration
        .quorum_call(&ECHO, text("x"))
        .map_request(|_, node| Some(text(["x", "fail", "hang"][node.id().get() as usize - 1])))
}

#[tokio::test(start_paused = true)]
async fn quorum_rules_work_with_every_kind_of_quorum_call() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();

    // Only the first reply from each node counts.
    let streamed =
        configuration.streaming_call(&COUNT, number(3)).send().decide(quorum::all()).await.unwrap();
    assert_eq!(ids(&streamed), [1, 2, 3]);

    assert_eq!(ids(&two_reply(&configuration).decide(quorum::majority()).await.unwrap()), [1, 2]);
    assert_eq!(ids(&two_reply(&configuration).send().decide(quorum::majority()).await.unwrap()), [1, 2]);
    let staged = two_reply(&configuration).staged(Stage::balanced_after(MS).in_order().size(1));
    assert_eq!(ids(&staged.decide(quorum::majority()).await.unwrap()), [1, 2]);

    let either = quorum::all().map(|_| ()).or(quorum::newest(|text: &Text| text.number));
    let OneOf::Second(newest) = two_reply(&configuration).decide(either).await.unwrap() else { panic!() };
    assert_eq!(newest.value.number, 2);
    assert!(newest.needs_write_back);

    assert_eq!(configuration.pending(), 0);
    drop(configuration);
    cluster.finish().await;
}

/// Each node replies with its own id as the version.
#[tokio::test(start_paused = true)]
async fn newest_value_is_written_back_unless_majority_has_it() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    assert_eq!(two_reply(&configuration).newest().await.unwrap().number, 2);
    assert_eq!(two_reply(&configuration).send().newest().await.unwrap().number, 2);

    let mut written = None;
    let write = |value: Text| {
        written = Some(value.number);
        configuration.quorum_call(&SAFE, value).majority()
    };
    assert_eq!(two_reply(&configuration).newest().write_back(write).await.unwrap().number, 2);
    assert_eq!(written, Some(2));

    let error = configuration.quorum_call(&ECHO, text("fail")).first().await.unwrap_err();
    let fails = |_| std::future::ready(Err::<(), _>(error.clone()));
    assert!(two_reply(&configuration).newest().write_back(fails).await.is_err());
    let one = configuration.intersection([2]).quorum_call(&ECHO, text("x")).newest();
    assert_eq!(one.write_back(fails).await.unwrap().number, 2);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn impossible_quorum_fails_immediately_with_reason() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();

    let start = Instant::now();
    let error = configuration.quorum_call(&ECHO, text("x")).decide(quorum::threshold(4)).await.unwrap_err();
    let class = ErrorClass::Permanent;
    assert_eq!(error.reason(), Some(&Reason::NoQuorum { failed: Vec::new(), class }));
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
    assert_eq!(error.nodes().len() + error.replies(), 3);

    let error = configuration.quorum_call(&ECHO, text("fail:2")).decide(quorum::all()).await.unwrap_err();
    assert!(error.to_string().contains(" of 3 nodes had succeeded, 3 needed; node "), "{error}");
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
    assert_eq!(error.nodes().len() + error.replies(), 3);

    // An empty configuration does not satisfy `all`.
    let empty = configuration.without([1, 2, 3]).quorum_call(&ECHO, text("x")).decide(quorum::all()).await;
    assert_eq!(empty.unwrap_err().kind(), QuorumErrorKind::Incomplete);

    // Once one node has failed, there is no point in waiting for the hung one.
    let error = fail_and_hang(&configuration).decide(quorum::all()).await.unwrap_err();
    let class = ErrorClass::SteppedDown;
    assert_eq!(error.reason(), Some(&Reason::NoQuorum { failed: vec![NodeId::new(2).unwrap()], class }));
    assert_eq!(error.class(), class);

    let failed = |replies: &mut ReplySet<Text>| (replies.success_count() == 3).then_some(());
    let error = configuration.quorum_call(&ECHO, text("fail:2")).quorum(failed).await.unwrap_err();
    assert_eq!(error.class(), class);
    assert!(start.elapsed() < 1_000 * MS, "the calls should fail immediately");

    // One node's panic does not rule out a majority on its own, so it does not determine the error class.
    let bug = |_: &Text, node: &Node| Some(text(["x", "fail", "panic"][node.id().get() as usize - 1]));
    let call = configuration.quorum_call(&ECHO, text("x")).map_request(bug);
    assert_eq!(call.decide(quorum::majority()).await.unwrap_err().class(), ErrorClass::SteppedDown);

    let error = two_reply(&configuration).timeout(50 * MS).decide(quorum::all()).await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    assert_eq!(error.replies(), 2);

    assert_eq!(configuration.pending(), 0);
    drop(configuration);
    assert!(!cluster.take_panics().is_empty());
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn grace_period_collects_stragglers_until_it_ends() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();

    // The grace period ends early once every node has replied.
    let start = Instant::now();
    let all = configuration.quorum_call(&ECHO, text("x")).decide(quorum::any()).grace(3_000 * MS).await;
    assert_eq!(ids(&all.unwrap()), [1, 2, 3]);
    assert!(start.elapsed() < 1_000 * MS);

    // The grace period also ends early for a streaming call, even though more replies may follow.
    let endless = configuration.streaming_call(&COUNT, number(0)).send();
    assert_eq!(ids(&endless.decide(quorum::any()).grace(3_000 * MS).await.unwrap()), [1, 2, 3]);
    assert!(start.elapsed() < 1_000 * MS);

    // If a node never replies, the call waits for the whole grace period.
    let start = Instant::now();
    let two = two_reply(&configuration).decide(quorum::any()).grace(200 * MS).await;
    assert_eq!(ids(&two.unwrap()), [1, 2]);
    assert!((200 * MS..1_000 * MS).contains(&start.elapsed()), "{:?}", start.elapsed());

    // If the deadline passes during the grace period, the call still succeeds.
    let start = Instant::now();
    let two =
        two_reply(&configuration).timeout(300 * MS).send().decide(quorum::any()).grace(3_000 * MS).await;
    assert_eq!(ids(&two.unwrap()), [1, 2]);
    assert!(start.elapsed() < 1_000 * MS);

    assert_eq!(configuration.pending(), 0);
    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn grace_period_ends_when_first_rule_of_or_decides_or_fails() {
    // Each node is given as its value, and its delay in milliseconds.
    for (nodes, is_fast, expected_ms) in [
        ([("a", 1), ("a", 2), ("a", 3), ("a", 20), ("a", 500)], true, 20),
        ([("a", 1), ("b", 2), ("a", 3), ("a", 20), ("a", 50)], true, 50),
        ([("a", 1), ("b", 2), ("a", 3), ("b", 20), ("a", 500)], false, 20),
        ([("a", 1), ("b", 2), ("c", 3), ("a", 500), ("a", 500)], false, 3),
        ([("a", 1), ("a", 2), ("a", 3), ("a", 500), ("a", 500)], false, 103),
    ] {
        for is_each in [false, true] {
            let (mut cluster, _) = faulty(Transport::Memory, 5).await;
            let configuration = cluster.configuration();
            let request =
                move |node: &Node| text(&format!("sleep:{}", nodes[node.id().get() as usize - 1].1));
            let value = |reply: &Text| nodes[reply.number as usize - 1].0;
            let rule = quorum::matching_by(4, value).or(quorum::majority());

            let start = Instant::now();
            let path = if is_each {
                configuration.each(|node| node.rpc(&ECHO, request(&node))).decide(rule).grace(100 * MS).await
            } else {
                let call = configuration.quorum_call(&ECHO, text("x"));
                call.map_request(move |_, node| Some(request(node))).decide(rule).grace(100 * MS).await
            };

            assert_eq!(matches!(path.unwrap(), OneOf::First(_)), is_fast, "{nodes:?}");
            assert_eq!(start.elapsed(), expected_ms * MS, "{nodes:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn staged_call_contacts_more_nodes_for_first_rule_of_or() {
    let (mut cluster, _) = faulty(Transport::Memory, 5).await;
    let call = cluster
        .configuration()
        .quorum_call(&ECHO, text("x"))
        .staged(Stage::balanced_after(1_000 * MS).in_order());

    let path = call.decide(quorum::threshold(4).or(quorum::majority())).grace(100 * MS).await;

    assert!(matches!(path, Ok(OneOf::First(_))), "{path:?}");
}

#[tokio::test(start_paused = true)]
async fn per_set_fails_as_soon_as_one_set_does() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    let rule = quorum::per_set(configuration.node_ids().map(|id| ([id], quorum::all())));

    let start = Instant::now();
    let error = fail_and_hang(&configuration).decide(rule).await.unwrap_err();

    let class = ErrorClass::SteppedDown;
    assert_eq!(error.reason(), Some(&Reason::NoQuorum { failed: vec![NodeId::new(2).unwrap()], class }));
    assert!(start.elapsed() < 1_000 * MS, "the call should not wait for the hung node");
}

#[tokio::test(start_paused = true)]
async fn per_set_takes_numbers_and_fails_a_set_with_id_zero() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    let rule = quorum::per_set([(&[1, 2], quorum::all()), (&[3, 0], quorum::all())]).partial();

    let results = configuration.quorum_call(&ECHO, text("x")).decide(rule).await.unwrap();

    assert_eq!(results[0].as_ref().unwrap().len(), 2);
    assert_eq!(results[1].as_ref().unwrap_err().to_string(), "a set contains the invalid node id 0");
}

#[tokio::test(start_paused = true)]
async fn reply_helpers_filter_and_collect_replies() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    let replies = || configuration.quorum_call(&ECHO, text("fail:2")).send();

    assert_eq!(ids(&replies().successes().collect::<Vec<_>>().await), [1, 3]);
    assert_eq!(ids(&replies().first_n(3).await), [1, 3]);

    let map = replies().into_map().await;
    let outcomes: Vec<_> = map.iter().map(|(node, reply)| (node.get(), reply.is_ok())).collect();
    assert_eq!(outcomes, [(1, true), (2, false), (3, true)]);

    let updates = configuration.streaming_call(&COUNT, number(3)).send().of_node(2);
    let numbers: Vec<_> = updates.map(|update| update.unwrap().number).collect().await;
    assert_eq!(numbers, [1, 2, 3]);

    assert_eq!(ids(&two_reply(&configuration).send().first_n(2).await), [1, 2]);

    assert_eq!(configuration.pending(), 0);
    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn matching_blames_disagreement_only_if_replies_could_differ() {
    const MISSING: &str = "equal replies were needed, but too few nodes replied";

    for (requests, needed, expected) in [
        (["hang", "hang", "hang", "hang"], 2, MISSING),
        (["fail", "fail", "fail", "fail"], 2, MISSING),
        (["a", "hang", "hang", "hang"], 3, MISSING),
        (["a", "a", "hang", "hang"], 4, MISSING),
        (["a", "b", "hang", "hang"], 2, "2 equal replies were needed, but at most 1 are possible"),
        (["a", "b", "c", "d"], 4, "4 equal replies were needed, but at most 3 are possible"),
        (["a", "a", "a", "a"], 5, "5 equal replies were needed, but at most 4 are possible"),
    ] {
        let (mut cluster, _) = faulty(Transport::Memory, 4).await;
        let configuration = cluster.configuration();
        let call = || {
            let request = move |_: &Text, node: &Node| Some(text(requests[node.id().get() as usize - 1]));
            configuration.quorum_call(&ECHO, text("x")).map_request(request)
        };
        let rule = || quorum::matching_by(needed, |reply: &Text| reply.text.clone());

        let alone = call().decide(rule()).await.unwrap_err().to_string();
        let combined = call().decide(rule().or(rule())).await.unwrap_err().to_string();

        assert!(alone.contains(expected), "{requests:?}: {alone}");
        assert_eq!(combined.matches(expected).count(), 2, "{requests:?}: {combined}");
    }
}

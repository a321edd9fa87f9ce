//! Tests failovers and staged calls that retry their nodes in rounds, and failovers that wait for a node to
//! be ready.

use std::time::Duration;

use gorums_core::{
    Backoff, CallInterceptor, CallType, Code, Method, NodeError, NodeErrorKind, NodeId, NodeRequest,
    NodeState, QuorumErrorKind, Retry, Rpc, Stage,
};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{OnNode, SECOND, spawn};
use crate::staged::cluster::{Does, MS, Nodes, READ, later};

const SAFE: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc).idempotent();

fn rounds() -> Retry {
    Retry::until_deadline().rounds()
}

/// Returns a failover call that starts at node 1, with the default timeout of 5 s.
fn failover(nodes: &Nodes, method: &'static Method<String, u64>) -> Rpc<String, u64> {
    nodes.configuration.nodes()[0].rpc(method, "read".to_owned()).failover(&nodes.configuration)
}

async fn all_do(size: u32, does: Does) -> Nodes {
    let nodes = Nodes::measured(size).await;
    (1..=size as usize).for_each(|id| nodes.set(id, does));
    nodes
}

fn times_asked(nodes: &Nodes) -> Vec<usize> {
    nodes.peers.iter().map(|peer| peer.asked.lock().unwrap().len()).collect()
}

/// Returns the node ids in the order in which the nodes received requests.
fn order(nodes: &Nodes) -> Vec<usize> {
    let mut all = Vec::new();
    for (id, peer) in (1..).zip(&nodes.peers) {
        all.extend(peer.asked.lock().unwrap().iter().map(|asked| (asked.at, id)));
    }
    all.sort();
    all.into_iter().map(|(_, id)| id).collect()
}

fn code(error: &NodeError) -> Option<Code> {
    error.status().map(gorums_core::Status::code)
}

async fn kill(nodes: &mut Nodes, ids: &[u32]) {
    for id in ids {
        nodes.cluster.kill(*id).await;
    }
    sleep(30 * SECOND).await;
    assert!(ids.iter().all(|id| nodes.configuration.node(*id).unwrap().state() == NodeState::Unreachable));
}

#[tokio::test(start_paused = true)]
async fn a_failover_outlasts_an_election() {
    for method in [&READ, &SAFE] {
        let nodes = all_do(3, Does::Fail(MS)).await;

        let call = spawn(failover(&nodes, method).retry(rounds()).send());
        sleep(2 * SECOND).await;
        nodes.set(3, Does::Reply(MS));

        assert_eq!(call.await.unwrap().unwrap(), 3);
        assert!(order(&nodes).chunks(3).all(|round| round == [1, 2, 3]), "{:?}", order(&nodes));
        nodes.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn up_to_counts_rounds_and_a_plain_retry_makes_none() {
    let nodes = all_do(3, Does::Says(Code::Unavailable)).await;
    let each = || nodes.configuration.each(|node| node.rpc(&READ, String::new()));

    for (retry, asked) in [(Retry::up_to(4).rounds(), 4), (Retry::up_to(1).rounds(), 1), (Retry::up_to(4), 1)]
    {
        failover(&nodes, &READ).retry(retry).await.unwrap_err();
        assert_eq!(times_asked(&nodes), [asked; 3]);

        let error = nodes.call().staged(later()).retry(retry).first().await.unwrap_err();
        assert_eq!((error.kind(), times_asked(&nodes)), (QuorumErrorKind::Incomplete, vec![2 * asked; 3]));

        each().staged(later()).retry(retry).first().await.unwrap_err();
        assert_eq!(times_asked(&nodes), [3 * asked; 3]);
        nodes.forget();
    }
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_round_follows_the_errors_that_a_failover_passes() {
    let twice = Retry::up_to(2).rounds();
    for (says, retry, [of_failover, of_staged]) in [
        (Code::FailedPrecondition, twice, [6, 6]),
        (Code::Aborted, twice, [6, 6]),
        (Code::Unimplemented, twice, [6, 6]),
        (Code::NotFound, twice, [1, 3]),
        (Code::DeadlineExceeded, twice, [1, 3]), // it may have taken effect
        (Code::Aborted, twice.only(|error| error.node() == 2), [4, 4]),
    ] {
        let nodes = all_do(3, Does::Says(says)).await;
        failover(&nodes, &READ).retry(retry).await.unwrap_err();
        assert_eq!(nodes.requests(), of_failover, "{says:?}");
        nodes.call().staged(later()).retry(retry).first().await.unwrap_err();
        assert_eq!(nodes.requests(), of_failover + of_staged, "{says:?}");
    }

    let nodes = all_do(3, Does::Says(Code::FailedPrecondition)).await;
    nodes.call().retry(twice).first().await.unwrap_err();
    assert_eq!(nodes.requests(), 3, "other calls retry only transient errors");
}

#[tokio::test(start_paused = true)]
async fn each_round_follows_hints() {
    let nodes = all_do(3, Does::Fail(MS)).await;
    nodes.set(1, Does::Says(Code::NotFound));
    let mut heard = Vec::new();
    let hint = |error: &NodeError| {
        heard.push(error.node().get());
        NodeId::new(if heard.len() < 4 { 1 } else { 3 })
    };

    let rpc = nodes.configuration.nodes()[0].rpc(&READ, String::new()).retry(Retry::up_to(2).rounds());
    rpc.failover_with(&nodes.configuration, hint).await.unwrap_err();

    assert_eq!(heard, [1, 2, 3, 1, 3, 2]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_attempt_timeout_bounds_each_node_and_keeps_the_doubt() {
    let retry = rounds().attempt_timeout(100 * MS);
    let nodes = all_do(3, Does::Fail(MS)).await;
    nodes.set(1, Does::Hang);

    let start = Instant::now();
    let error = failover(&nodes, &READ).retry(retry).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded) && error.is_ambiguous(), "{error}");
    assert_eq!((start.elapsed(), order(&nodes)), (100 * MS, vec![1]), "it is not idempotent");
    nodes.forget();

    let thrice = Retry::up_to(3).rounds().attempt_timeout(100 * MS);
    let call = spawn(failover(&nodes, &SAFE).retry(thrice).send());
    sleep(101 * MS).await;
    nodes.set(1, Does::Fail(MS));
    let error = call.await.unwrap().unwrap_err();
    assert_eq!(order(&nodes), [1, 2, 3, 2, 3, 1, 2, 3, 1], "a node that was silent comes last");
    assert!(code(&error) == Some(Code::FailedPrecondition) && error.is_ambiguous(), "{error}");
    assert_eq!(nodes.told(), [2, 0, 0]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn later_calls_avoid_a_node_whose_attempt_has_timed_out() {
    let nodes = Nodes::measured(3).await;
    nodes.set(1, Does::Fail(MS));
    nodes.set(2, Does::Hang);

    let call = || failover(&nodes, &READ).retry(rounds().attempt_timeout(2 * MS + SECOND / 100));
    assert_eq!(call().await.unwrap_err().node(), 2);
    assert_eq!(call().await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_does_not_stop_the_rounds_of_the_others() {
    for silent in [1, 3] {
        let nodes = all_do(3, Does::Fail(MS)).await;
        nodes.set(silent, Does::Hang);

        let call = spawn(failover(&nodes, &SAFE).retry(rounds()).send());
        sleep(2_600 * MS).await;
        nodes.set(2, Does::Reply(MS));
        assert_eq!(call.await.unwrap().unwrap(), 2);
        assert_eq!(times_asked(&nodes)[silent - 1], 1, "it still has the request");
    }
}

#[tokio::test(start_paused = true)]
async fn a_staged_call_asks_again_only_if_it_needs_to() {
    let nodes = Nodes::measured(3).await;
    let call = || nodes.call().staged(Stage::after(100 * MS).in_order()).retry(rounds()).majority();

    nodes.set(1, Does::Fail(MS));
    nodes.set(3, Does::Reply(80 * MS));
    call().await.unwrap();
    assert_eq!(times_asked(&nodes), [1, 1, 1]);
    nodes.forget();

    nodes.set(3, Does::Hang);
    let recover = async {
        sleep(300 * MS).await;
        nodes.set(1, Does::Reply(MS));
    };
    tokio::join!(call(), recover).0.unwrap();
    assert!(matches!(times_asked(&nodes)[..], [first, 1, 1] if first > 2), "{:?}", times_asked(&nodes));
}

#[tokio::test(start_paused = true)]
async fn at_the_deadline_each_node_has_its_last_error() {
    let nodes = all_do(3, Does::Says(Code::FailedPrecondition)).await;

    let start = Instant::now();
    let error = failover(&nodes, &READ).retry(rounds()).await.unwrap_err();
    assert_eq!((start.elapsed(), code(&error)), (5 * SECOND, Some(Code::FailedPrecondition)), "{error:#}");
    assert!(!error.is_ambiguous() && error.node() == 3, "{error:#}");

    let error = nodes.call().staged(later()).retry(rounds()).majority().await.unwrap_err();
    assert_eq!((error.kind(), error.is_ambiguous()), (QuorumErrorKind::DeadlineExceeded, false));
    assert_eq!(error.nodes().iter().map(code).collect::<Vec<_>>(), [Some(Code::FailedPrecondition); 3]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn endless_rounds_cost_two_a_second_and_end_with_the_configuration() {
    let nodes = all_do(3, Does::Says(Code::Unavailable)).await;
    let day = Duration::from_secs(24 * 3_600);

    let mut call = failover(&nodes, &READ).timeout(day).retry(rounds()).send();
    timeout(100 * SECOND, &mut call).await.unwrap_err();
    assert!(times_asked(&nodes).iter().all(|asked| (140..280).contains(asked)), "{:?}", times_asked(&nodes));
    drop(call);

    let rare = rounds().backoff(Backoff { initial: day, max: day });
    let call = spawn(failover(&nodes, &READ).timeout(day).retry(rare).send());
    let staged = spawn(nodes.call().timeout(day).staged(later()).retry(rare).majority());

    sleep(MS).await;
    let start = Instant::now();
    nodes.configuration.close().await;

    let error = call.await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Closed) && error.earlier_errors().len() == 2, "{error:#}");
    staged.await.unwrap().unwrap_err();
    assert!(start.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_failed_failover_keeps_the_error_of_each_node() {
    let mut nodes = all_do(4, Does::Fail(MS)).await;
    nodes.set(1, Does::Says(Code::Aborted));
    kill(&mut nodes, &[4]).await;

    for retry in [Retry::up_to(1), Retry::up_to(5).rounds()] {
        let error = failover(&nodes, &READ).retry(retry).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable) && error.node() == 4, "{error:#}");

        let earlier: Vec<_> =
            error.earlier_errors().iter().map(|error| (error.node().get(), code(error))).collect();
        let refused = Some(Code::FailedPrecondition);
        assert_eq!(earlier, [(1, Some(Code::Aborted)), (2, refused), (3, refused)]);
        assert!(
            format!("{error:#}").contains("Aborted: told to say so")
                && !error.to_string().contains("Aborted")
        );
    }

    nodes.set(1, Does::Hang);
    nodes.set(2, Does::Says(Code::NotFound));
    let error = failover(&nodes, &SAFE).await.unwrap_err();
    let [silent] = error.earlier_errors() else { panic!("nodes 3 and 4 were not asked: {error:#}") };
    assert!(silent.node() == 1 && matches!(silent.kind(), NodeErrorKind::Cancelled), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn the_deadline_does_not_hide_what_a_node_has_said_before() {
    let nodes = all_do(1, Does::Fail(3 * SECOND)).await;
    let error = failover(&nodes, &READ).retry(rounds()).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded) && error.is_ambiguous(), "{error:#}");
    assert_eq!(error.earlier_errors().iter().map(code).collect::<Vec<_>>(), [Some(Code::FailedPrecondition)]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_passes_a_node_that_has_been_down_for_longer_than_the_timeout() {
    let mut nodes = Nodes::measured(3).await;
    kill(&mut nodes, &[1]).await;
    let start = Instant::now();

    assert_eq!(failover(&nodes, &READ).wait_for_ready(true).await.unwrap(), 2);
    assert_eq!(start.elapsed(), 2 * MS);
    assert_eq!(failover(&nodes, &SAFE).wait_for_ready(true).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_wait_for_ready_passes_is_dialled_on_demand() {
    let mut nodes = Nodes::measured(3).await;

    let mut calls = Vec::new();
    // The back-off delays are random, so repeat the scenario several times.
    for _ in 0..10 {
        kill(&mut nodes, &[1]).await;
        nodes.cluster.start(1).await;
        failover(&nodes, &READ).wait_for_ready(true).await.unwrap();
        sleep(SECOND).await;
        calls.push(failover(&nodes, &READ).wait_for_ready(true).await.unwrap());
    }
    assert_eq!(calls, [1; 10]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_waits_for_that_node_if_no_other_answers() {
    for (method, key) in [(&READ, 0), (&READ, 1), (&SAFE, 0)] {
        for down in [&[1][..], &[1, 2], &[1, 2, 3]] {
            let mut nodes = all_do(3, Does::Fail(MS)).await;
            nodes.set(1, Does::Reply(MS));
            kill(&mut nodes, down).await;

            let call = || failover(&nodes, method).order_key(key).wait_for_ready(true);
            let start = Instant::now();
            let error = call().await.unwrap_err();
            assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error:#}");
            assert_eq!((start.elapsed(), error.is_ambiguous()), (5 * SECOND, false), "{error:#}");
            assert_eq!(nodes.requests(), 3 - down.len());
            let refusals =
                error.earlier_errors().iter().filter(|error| code(error) == Some(Code::FailedPrecondition));
            assert_eq!(refusals.count(), 3 - down.len(), "{error:#}");

            let call = spawn(call().timeout(20 * SECOND).send());
            sleep(10 * SECOND).await;
            nodes.cluster.start(1).await;
            assert_eq!(timeout(SECOND, call).await.unwrap().unwrap().unwrap(), 1);
            assert_eq!(nodes.requests(), 2 * (3 - down.len()) + 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_does_not_wait_at_a_node_that_it_asks_instead() {
    let mut nodes = Nodes::measured(3).await;
    kill(&mut nodes, &[1, 2]).await;

    // This new configuration does not know yet that node 2 is down.
    let lazy = nodes.cluster.configure(|builder| builder).unwrap();
    let call = || lazy.nodes()[0].rpc(&READ, String::new()).wait_for_ready(true).failover(&lazy);

    call().await.unwrap_err();
    sleep(SECOND).await;
    assert_eq!(call().await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_waits_although_an_interceptor_has_skipped_the_first_node() {
    struct SkipFirst;
    impl CallInterceptor<String, u64> for SkipFirst {
        fn request(&mut self, request: &mut NodeRequest<'_, String>) {
            if request.node().id().get() == 1 {
                request.skip();
            }
        }
    }

    let mut nodes = Nodes::measured(2).await;
    kill(&mut nodes, &[2]).await;

    let call = spawn(failover(&nodes, &READ).intercept(SkipFirst).wait_for_ready(true).send());
    sleep(SECOND).await;
    nodes.cluster.start(2).await;
    assert_eq!(call.await.unwrap().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_keeps_the_order_of_requests_through_a_restart() {
    let mut nodes = all_do(3, Does::Fail(MS)).await;
    nodes.set(1, Does::Reply(MS));
    nodes.cluster.kill(1).await;

    let mut calls = Vec::new();
    for number in 0..20 {
        sleep(100 * MS).await;
        let call = nodes.configuration.nodes()[0].rpc(&READ, format!("{number:02}"));
        calls.push(call.wait_for_ready(true).failover(&nodes.configuration).send());
    }

    nodes.cluster.start(1).await;
    for call in calls.into_iter().rev() {
        assert_eq!(call.await.unwrap(), 1);
    }

    assert_eq!(times_asked(&nodes), [20, 0, 0]);
    assert!(nodes.peers[0].asked.lock().unwrap().is_sorted_by_key(|asked| asked.request.clone()));
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_sends_again_only_what_is_safe_after_a_crash() {
    let mut nodes = all_do(2, Does::Fail(MS)).await;
    nodes.set(1, Does::Hang);

    let [lost, safe] =
        [&READ, &SAFE].map(|method| spawn(failover(&nodes, method).wait_for_ready(true).send()));
    sleep(MS).await;
    nodes.cluster.kill(1).await;

    let error = lost.await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost) && error.is_ambiguous(), "{error:#}");

    sleep(SECOND).await;
    nodes.set(1, Does::Reply(MS));
    nodes.cluster.start(1).await;
    assert_eq!(safe.await.unwrap().unwrap(), 1);
    assert_eq!(times_asked(&nodes), [3, 0]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_outlasts_any_number_of_restarts() {
    let mut nodes = all_do(2, Does::Hang).await;
    let call = spawn(failover(&nodes, &SAFE).wait_for_ready(true).timeout(3_600 * SECOND).send());

    for id in [1, 2].repeat(3) {
        sleep(SECOND).await;
        kill(&mut nodes, &[id]).await;
        nodes.cluster.start(id).await;
    }

    nodes.set(2, Does::Reply(MS));
    kill(&mut nodes, &[1]).await;
    assert_eq!(call.await.unwrap().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn if_all_nodes_are_down_the_request_keeps_its_place_in_the_first_queue() {
    for ids in [&[1][..], &[1, 2, 3]] {
        let mut nodes = all_do(ids.len() as u32, Does::Reply(MS)).await;
        kill(&mut nodes, ids).await;

        let unpolled = failover(&nodes, &READ).wait_for_ready(true).send();
        for id in ids {
            nodes.cluster.start(*id).await;
        }
        sleep(30 * SECOND).await;
        assert_eq!(unpolled.await.unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_finds_the_successor_of_a_dead_leader() {
    let calls = [(&SAFE, Retry::up_to(1)), (&SAFE, rounds()), (&READ, rounds())];
    for ((method, retry), outage) in
        calls.into_iter().flat_map(|call| [(call, 500 * MS), (call, 60 * SECOND)])
    {
        let mut nodes = all_do(3, Does::Fail(MS)).await;
        nodes.cluster.kill(1).await;
        sleep(outage).await;

        let call = spawn(failover(&nodes, method).wait_for_ready(true).retry(retry).send());
        sleep(SECOND).await;
        nodes.set(3, Does::Reply(MS));
        assert_eq!(call.await.unwrap().unwrap(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn rounds_outlast_a_restart_of_all_nodes() {
    let mut nodes = Nodes::measured(3).await;
    kill(&mut nodes, &[1, 2, 3]).await;

    let call = spawn(failover(&nodes, &READ).retry(rounds()).send());
    let waiting = spawn(failover(&nodes, &READ).wait_for_ready(true).retry(rounds()).send());
    let staged = spawn(nodes.call().timeout(5 * SECOND).staged(Stage::adaptive()).retry(rounds()).majority());
    let each = nodes.configuration.each(|node| node.rpc(&READ, String::new()));
    let each = spawn(each.staged(Stage::adaptive()).retry(rounds()).majority());

    sleep(2 * SECOND).await;
    for id in 1..=3 {
        nodes.cluster.start(id).await;
    }

    call.await.unwrap().unwrap();
    waiting.await.unwrap().unwrap();
    staged.await.unwrap().unwrap();
    each.await.unwrap().unwrap();
}

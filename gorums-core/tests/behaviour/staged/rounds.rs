//! Tests failovers and staged calls that retry their nodes in rounds, and failovers that wait for a node to
//! be ready.

use std::time::Duration;

use gorums_core::{
    Backoff, CallInterceptor, CallType, Code, Method, NodeError, NodeErrorKind, NodeId, NodeRequest,
    NodeState, QuorumErrorKind, Retry, Rpc, Stage,
};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{OnNode, SECOND, spawn};
use crate::staged::cluster::{Action, MS, Nodes, READ, later};

const SAFE: Method<String, u64> = Method::prost("test.Staged.Read", CallType::Rpc).idempotent();

fn rounds() -> Retry {
    Retry::until_deadline().rounds()
}

/// Returns a failover call that starts at node 1, with the default timeout of 5 s.
fn failover(nodes: &Nodes, method: &'static Method<String, u64>) -> Rpc<String, u64> {
    nodes.configuration.nodes()[0].rpc(method, "read".to_owned()).failover(&nodes.configuration)
}

async fn nodes_with_action(size: u32, action: Action) -> Nodes {
    let nodes = Nodes::measured(size).await;
    (1..=size as usize).for_each(|id| nodes.set(id, action));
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
async fn failover_keeps_retrying_until_leader_is_elected() {
    for method in [&READ, &SAFE] {
        let nodes = nodes_with_action(3, Action::Fail(MS)).await;

        let call = spawn(failover(&nodes, method).retry(rounds()).send());
        sleep(2 * SECOND).await;
        nodes.set(3, Action::Reply(MS));

        assert_eq!(call.await.unwrap().unwrap(), 3);
        assert!(order(&nodes).chunks(3).all(|round| round == [1, 2, 3]), "{:?}", order(&nodes));
        nodes.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rounds_respect_the_attempt_limit() {
    let nodes = nodes_with_action(3, Action::FailWith(Code::Unavailable)).await;
    let each = || nodes.configuration.each(|node| node.rpc(&READ, String::new()));

    for (retry, asked) in [(Retry::up_to(4).rounds(), 4), (Retry::up_to(1), 1), (Retry::up_to(4), 4)] {
        failover(&nodes, &READ).retry(retry).await.unwrap_err();
        assert_eq!(times_asked(&nodes), [asked; 3]);

        let error = nodes.call().staged(later()).retry(retry).first().await.unwrap_err();
        assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
        assert_eq!(times_asked(&nodes), [2 * asked; 3]);

        each().staged(later()).retry(retry).first().await.unwrap_err();
        assert_eq!(times_asked(&nodes), [3 * asked; 3]);
        nodes.clear_requests();
    }
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn rounds_retry_same_errors_that_trigger_failover() {
    let twice = Retry::up_to(2).rounds();
    for (status_code, retry, [failover_requests, staged_requests]) in [
        (Code::FailedPrecondition, twice, [6, 6]),
        (Code::Aborted, twice, [6, 6]),
        (Code::Unimplemented, twice, [6, 6]),
        (Code::NotFound, twice, [1, 3]),
        (Code::DeadlineExceeded, twice, [1, 3]), // The request may have taken effect.
        (Code::Aborted, twice.only(|error| error.node() == 2), [4, 4]),
    ] {
        let nodes = nodes_with_action(3, Action::FailWith(status_code)).await;
        failover(&nodes, &READ).retry(retry).await.unwrap_err();
        assert_eq!(nodes.requests(), failover_requests, "{status_code:?}");
        nodes.call().staged(later()).retry(retry).first().await.unwrap_err();
        assert_eq!(nodes.requests(), failover_requests + staged_requests, "{status_code:?}");
    }

    let nodes = nodes_with_action(3, Action::FailWith(Code::FailedPrecondition)).await;
    nodes.call().retry(twice).first().await.unwrap_err();
    assert_eq!(nodes.requests(), 3, "other calls retry only transient errors");
}

#[tokio::test(start_paused = true)]
async fn each_round_follows_hints() {
    let nodes = nodes_with_action(3, Action::Fail(MS)).await;
    nodes.set(1, Action::FailWith(Code::NotFound));
    let mut failed = Vec::new();
    let hint = |error: &NodeError| {
        failed.push(error.node().get());
        NodeId::new(if failed.len() < 4 { 1 } else { 3 })
    };

    let rpc = nodes.configuration.nodes()[0].rpc(&READ, String::new()).retry(Retry::up_to(2).rounds());
    rpc.failover_with(&nodes.configuration, hint).await.unwrap_err();

    assert_eq!(failed, [1, 2, 3, 1, 3, 2]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn attempt_timeout_applies_per_node_and_keeps_error_ambiguous() {
    let retry = rounds().attempt_timeout(100 * MS);
    let nodes = nodes_with_action(3, Action::Fail(MS)).await;
    nodes.set(1, Action::Hang);

    let start = Instant::now();
    let error = failover(&nodes, &READ).retry(retry).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(start.elapsed(), 100 * MS);
    assert_eq!(order(&nodes), [1], "a non-idempotent request must not be resent");
    nodes.clear_requests();

    let thrice = Retry::up_to(3).rounds().attempt_timeout(100 * MS);
    let call = spawn(failover(&nodes, &SAFE).retry(thrice).send());
    sleep(101 * MS).await;
    nodes.set(1, Action::Fail(MS));
    let error = call.await.unwrap().unwrap_err();
    assert_eq!(order(&nodes), [1, 2, 3, 2, 3, 1, 2, 3, 1], "a node that timed out should be asked last");
    assert_eq!(code(&error), Some(Code::FailedPrecondition), "{error}");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(nodes.cancellations(), [2, 0, 0]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn later_calls_avoid_node_whose_attempt_timed_out() {
    let nodes = Nodes::measured(3).await;
    nodes.set(1, Action::Fail(MS));
    nodes.set(2, Action::Hang);

    let call = || failover(&nodes, &READ).retry(rounds().attempt_timeout(2 * MS + SECOND / 100));
    assert_eq!(call().await.unwrap_err().node(), 2);
    assert_eq!(call().await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn hung_node_does_not_block_rounds_on_other_nodes() {
    for silent in [1, 3] {
        let nodes = nodes_with_action(3, Action::Fail(MS)).await;
        nodes.set(silent, Action::Hang);

        let call = spawn(failover(&nodes, &SAFE).retry(rounds()).send());
        sleep(2_600 * MS).await;
        nodes.set(2, Action::Reply(MS));
        assert_eq!(call.await.unwrap().unwrap(), 2);
        assert_eq!(times_asked(&nodes)[silent - 1], 1, "the hung node should not be asked again");
    }
}

#[tokio::test(start_paused = true)]
async fn staged_call_retries_only_when_needed() {
    let nodes = Nodes::measured(3).await;
    let call = || nodes.call().staged(Stage::balanced_after(100 * MS).in_order()).retry(rounds()).majority();

    nodes.set(1, Action::Fail(MS));
    nodes.set(3, Action::Reply(80 * MS));
    call().await.unwrap();
    assert_eq!(times_asked(&nodes), [1, 1, 1]);
    nodes.clear_requests();

    nodes.set(3, Action::Hang);
    let recover = async {
        sleep(300 * MS).await;
        nodes.set(1, Action::Reply(MS));
    };
    let (result, ()) = tokio::join!(call(), recover);
    result.unwrap();
    assert!(matches!(times_asked(&nodes)[..], [first, 1, 1] if first > 2), "{:?}", times_asked(&nodes));
}

#[tokio::test(start_paused = true)]
async fn deadline_reports_last_error_from_each_node() {
    let nodes = nodes_with_action(3, Action::FailWith(Code::FailedPrecondition)).await;

    let start = Instant::now();
    let error = failover(&nodes, &READ).retry(rounds()).await.unwrap_err();
    assert_eq!(start.elapsed(), 5 * SECOND, "{error:#}");
    assert_eq!(code(&error), Some(Code::FailedPrecondition), "{error:#}");
    assert!(!error.is_ambiguous(), "{error:#}");
    assert_eq!(error.node(), 3, "{error:#}");

    let error = nodes.call().staged(later()).retry(rounds()).majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
    assert!(!error.is_ambiguous());
    assert_eq!(error.nodes().iter().map(code).collect::<Vec<_>>(), [Some(Code::FailedPrecondition); 3]);
    nodes.finish().await;
}

#[tokio::test(start_paused = true)]
async fn endless_rounds_run_twice_per_second_and_stop_on_close() {
    let nodes = nodes_with_action(3, Action::FailWith(Code::Unavailable)).await;
    let day = Duration::from_hours(24);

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
    assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error:#}");
    assert_eq!(error.earlier_errors().len(), 2, "{error:#}");
    staged.await.unwrap().unwrap_err();
    assert!(start.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn failed_failover_keeps_error_from_each_node() {
    let mut nodes = nodes_with_action(4, Action::Fail(MS)).await;
    nodes.set(1, Action::FailWith(Code::Aborted));
    kill(&mut nodes, &[4]).await;

    for retry in [Retry::up_to(1), Retry::up_to(5).rounds()] {
        let error = failover(&nodes, &READ).retry(retry).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error:#}");
        assert_eq!(error.node(), 4, "{error:#}");

        let earlier: Vec<_> =
            error.earlier_errors().iter().map(|error| (error.node().get(), code(error))).collect();
        let rejected = Some(Code::FailedPrecondition);
        assert_eq!(earlier, [(1, Some(Code::Aborted)), (2, rejected), (3, rejected)]);
        assert!(format!("{error:#}").contains("Aborted: told to say so"));
        assert!(!error.to_string().contains("Aborted"));
    }

    nodes.set(1, Action::Hang);
    nodes.set(2, Action::FailWith(Code::NotFound));
    let error = failover(&nodes, &SAFE).await.unwrap_err();
    let [silent] = error.earlier_errors() else { panic!("nodes 3 and 4 should not be asked: {error:#}") };
    assert_eq!(silent.node(), 1, "{error:#}");
    assert!(matches!(silent.kind(), NodeErrorKind::Cancelled), "{error:#}");
}

#[tokio::test(start_paused = true)]
async fn deadline_error_keeps_earlier_error_from_same_node() {
    let nodes = nodes_with_action(1, Action::Fail(3 * SECOND)).await;
    let error = failover(&nodes, &READ).retry(rounds()).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error:#}");
    assert!(error.is_ambiguous(), "{error:#}");
    assert_eq!(error.earlier_errors().iter().map(code).collect::<Vec<_>>(), [Some(Code::FailedPrecondition)]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_skips_node_that_has_been_down_longer_than_timeout() {
    let mut nodes = Nodes::measured(3).await;
    kill(&mut nodes, &[1]).await;
    let start = Instant::now();

    assert_eq!(failover(&nodes, &READ).wait_for_ready(true).await.unwrap(), 2);
    assert_eq!(start.elapsed(), 2 * MS);
    assert_eq!(failover(&nodes, &SAFE).wait_for_ready(true).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn node_skipped_by_wait_for_ready_is_dialled_on_demand() {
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
async fn wait_for_ready_waits_for_down_node_if_no_other_succeeds() {
    for (method, key) in [(&READ, 0), (&READ, 1), (&SAFE, 0)] {
        for down in [&[1][..], &[1, 2], &[1, 2, 3]] {
            let mut nodes = nodes_with_action(3, Action::Fail(MS)).await;
            nodes.set(1, Action::Reply(MS));
            kill(&mut nodes, down).await;

            let call = || failover(&nodes, method).order_key(key).wait_for_ready(true);
            let start = Instant::now();
            let error = call().await.unwrap_err();
            assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error:#}");
            assert_eq!(start.elapsed(), 5 * SECOND, "{error:#}");
            assert!(!error.is_ambiguous(), "{error:#}");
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
async fn wait_for_ready_does_not_wait_for_substitute_node() {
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
async fn wait_for_ready_still_waits_when_interceptor_skips_first_node() {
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
async fn wait_for_ready_preserves_request_order_across_restart() {
    let mut nodes = nodes_with_action(3, Action::Fail(MS)).await;
    nodes.set(1, Action::Reply(MS));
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
async fn wait_for_ready_resends_only_idempotent_requests_after_crash() {
    let mut nodes = nodes_with_action(2, Action::Fail(MS)).await;
    nodes.set(1, Action::Hang);

    let [lost, safe] =
        [&READ, &SAFE].map(|method| spawn(failover(&nodes, method).wait_for_ready(true).send()));
    sleep(MS).await;
    nodes.cluster.kill(1).await;

    let error = lost.await.unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error:#}");
    assert!(error.is_ambiguous(), "{error:#}");

    sleep(SECOND).await;
    nodes.set(1, Action::Reply(MS));
    nodes.cluster.start(1).await;
    assert_eq!(safe.await.unwrap().unwrap(), 1);
    assert_eq!(times_asked(&nodes), [3, 0]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_ready_succeeds_after_repeated_restarts() {
    let mut nodes = nodes_with_action(2, Action::Hang).await;
    let call = spawn(failover(&nodes, &SAFE).wait_for_ready(true).timeout(3_600 * SECOND).send());

    for id in [1, 2].repeat(3) {
        sleep(SECOND).await;
        kill(&mut nodes, &[id]).await;
        nodes.cluster.start(id).await;
    }

    nodes.set(2, Action::Reply(MS));
    kill(&mut nodes, &[1]).await;
    assert_eq!(call.await.unwrap().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn request_stays_queued_for_first_node_when_all_nodes_are_down() {
    for ids in [&[1][..], &[1, 2, 3]] {
        let mut nodes = nodes_with_action(ids.len() as u32, Action::Reply(MS)).await;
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
async fn wait_for_ready_finds_new_leader_after_crash() {
    let calls = [(&SAFE, Retry::up_to(1)), (&SAFE, rounds()), (&READ, rounds())];
    for ((method, retry), outage) in
        calls.into_iter().flat_map(|call| [(call, 500 * MS), (call, 60 * SECOND)])
    {
        let mut nodes = nodes_with_action(3, Action::Fail(MS)).await;
        nodes.cluster.kill(1).await;
        sleep(outage).await;

        let call = spawn(failover(&nodes, method).wait_for_ready(true).retry(retry).send());
        sleep(SECOND).await;
        nodes.set(3, Action::Reply(MS));
        assert_eq!(call.await.unwrap().unwrap(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn retry_rounds_succeed_after_all_nodes_restart() {
    let mut nodes = Nodes::measured(3).await;
    kill(&mut nodes, &[1, 2, 3]).await;

    let call = spawn(failover(&nodes, &READ).retry(rounds()).send());
    let waiting = spawn(failover(&nodes, &READ).wait_for_ready(true).retry(rounds()).send());
    let staged = spawn(nodes.call().timeout(5 * SECOND).staged(Stage::balanced()).retry(rounds()).majority());
    let each = nodes.configuration.each(|node| node.rpc(&READ, String::new()));
    let each = spawn(each.staged(Stage::balanced()).retry(rounds()).majority());

    sleep(2 * SECOND).await;
    for id in 1..=3 {
        nodes.cluster.start(id).await;
    }

    call.await.unwrap().unwrap();
    waiting.await.unwrap().unwrap();
    staged.await.unwrap().unwrap();
    each.await.unwrap().unwrap();
}

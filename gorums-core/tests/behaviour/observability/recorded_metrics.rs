//! Metrics, as seen by a recorder.

use std::collections::HashMap;
use std::time::Duration;

use gorums_core::membership::Members;
use gorums_core::{MeasureHandlers, Next, QuorumErrorKind, ReplySet};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

use super::*;
use crate::common::{NOTE, OnNode, Test, Transport, faulty, text};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Returns the values recorded since the last read, keyed by `name{label=value,..}`. A histogram's value is
/// its number of samples. Reading resets every value to 0, including gauges.
pub(super) fn read(snapshotter: &Snapshotter) -> HashMap<String, f64> {
    let entry = |(key, _, _, value): (metrics_util::CompositeKey, _, _, DebugValue)| {
        let labels: Vec<_> =
            key.key().labels().map(|label| format!("{}={}", label.key(), label.value())).collect();
        let value = match value {
            DebugValue::Counter(count) => count as f64,
            DebugValue::Gauge(value) => value.into_inner(),
            DebugValue::Histogram(values) => values.len() as f64,
        };
        (format!("{}{{{}}}", key.key().name(), labels.join(",")), value)
    };

    snapshotter.snapshot().into_vec().into_iter().map(entry).collect()
}

fn assert_all(found: &HashMap<String, f64>, expected: &[(&str, f64)]) {
    for (name, value) in expected {
        assert_eq!(found.get(*name), Some(value), "{name} in {found:#?}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_are_counted_by_method_type_and_outcome() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.metrics("replicas", SECOND)).unwrap();
    configuration.wait_connected().await.unwrap();

    let call = |what: &str| configuration.quorum_call(&ECHO, text(what));
    assert!(call("x").all().await.is_ok());
    assert!(call("x").all().await.is_ok());
    assert!(call("fail:2").all().await.is_err());
    let late = call("hang:3").timeout(SECOND).all().await.unwrap_err();
    assert_eq!(late.kind(), QuorumErrorKind::DeadlineExceeded);
    drop(call("hang:3").send());
    assert_eq!(call("x").send().into_map().await.len(), 3);

    let node = configuration.node(1).unwrap();
    assert!(node.rpc(&ECHO, text("x")).await.is_ok());
    assert!(node.rpc(&ECHO, text("fail")).await.is_err());
    configuration.multicast(&NOTE, text("x")).send().unwrap();
    assert!(configuration.multicast(&NOTE, text("x")).all().await.is_ok());

    let found = read(&snapshotter);
    let name = |outcome: &str| {
        format!(
            "gorums_client_calls_total{{configuration=replicas,method=test.Test.Echo,type=quorum_call,outcome={outcome}}}"
        )
    };
    for (outcome, times) in [
        ("ok", 3.0),
        ("incomplete", 1.0),
        ("deadline_exceeded", 1.0),
        ("dropped", 1.0),
        ("ended", 1.0),
        ("status", 1.0),
    ] {
        assert_eq!(found.get(&name(outcome)), Some(&times), "{outcome}: {found:#?}");
    }
    assert_all(
        &found,
        &[
            (
                "gorums_client_calls_total{configuration=replicas,method=test.Test.Note,type=multicast,outcome=ok}",
                2.0,
            ),
            (
                "gorums_client_call_duration_seconds{configuration=replicas,method=test.Test.Echo,type=quorum_call}",
                8.0,
            ),
        ],
    );

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn node_metrics_are_published_periodically_and_on_close() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let configuration = cluster.configure(|builder| builder.metrics("replicas", SECOND)).unwrap();
    let addresses: Vec<_> = configuration.iter().map(|node| node.address().to_owned()).collect();
    configuration.wait_connected().await.unwrap();

    for _ in 0..5 {
        configuration.quorum_call(&ECHO, text("x")).all().await.unwrap();
    }
    let hanging = configuration.node(2).unwrap().rpc(&ECHO, text("hang")).send();
    tokio::time::sleep(SECOND + SECOND / 2).await;

    let found = read(&snapshotter);
    let labels = |id: usize| format!("{{configuration=replicas,node={id},address={}}}", addresses[id - 1]);
    for (metric, id, value) in [
        ("gorums_node_latency_seconds", 1, 5.0),
        ("gorums_node_latency_seconds", 2, 5.0),
        ("gorums_node_requests_offered_total", 1, 5.0),
        ("gorums_node_requests_sent_total", 2, 6.0),
        ("gorums_node_requests_dropped_total", 1, 0.0),
        ("gorums_node_connections_total", 1, 1.0),
        ("gorums_node_connected", 1, 1.0),
        ("gorums_node_pending_calls", 1, 0.0),
        ("gorums_node_pending_calls", 2, 1.0),
        ("gorums_node_queue_requests", 1, 0.0),
        ("gorums_node_queue_bytes", 1, 0.0),
    ] {
        assert_eq!(found.get(&format!("{metric}{}", labels(id))), Some(&value), "{metric} {id}: {found:#?}");
    }
    assert_eq!(found["gorums_client_pending_calls{configuration=replicas}"], 1.0);

    drop(hanging);
    configuration.close().await;
    assert_eq!(read(&snapshotter)["gorums_client_pending_calls{configuration=replicas}"], 0.0);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn handler_metrics_are_the_same_with_and_without_other_interceptors() {
    for is_alone in [true, false] {
        let recorder = DebuggingRecorder::new();
        let _guard = metrics::set_default_local_recorder(&recorder);
        let server = move |_| {
            let server = Server::builder().metrics("node", SECOND).add_service(Test::new(1));
            if is_alone { server } else { server.interceptor(|call, next: Next| next.run(call)) }
        };
        let mut cluster = Cluster::in_memory(1, server).await;
        let configuration = cluster.configuration();

        configuration.multicast(&NOTE, text("x")).await.unwrap();
        // Vary the outcomes, to check that no request is counted with the previous request's code.
        for command in ["fail", "x", "panic", "sleep:10", "fail", "long:5000000", "x"] {
            let _ = configuration.quorum_call(&ECHO, text(command)).all().await;
        }
        tokio::time::sleep(SECOND).await;

        let counter = |method, code| {
            format!("gorums_server_requests_total{{server=node,method=test.Test.{method},code={code}}}")
        };
        assert_all(
            &read(&recorder.snapshotter()),
            &[
                (&counter("Note", "Ok"), 1.0),
                (&counter("Echo", "Ok"), 3.0),
                (&counter("Echo", "FailedPrecondition"), 2.0),
                (&counter("Echo", "Internal"), 2.0),
                ("gorums_server_handler_duration_seconds{server=node,method=test.Test.Echo}", 7.0),
            ],
        );

        drop(configuration);
        assert!(!cluster.take_panics().is_empty());
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn servers_and_handlers_are_measured() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let server = |_| Server::builder().metrics("node 1", SECOND).add_service(Test::new(1));
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();

    assert!(configuration.quorum_call(&ECHO, text("x")).all().await.is_ok());
    assert!(configuration.quorum_call(&ECHO, text("fail")).all().await.is_err());
    let hanging = configuration.quorum_call(&ECHO, text("hang")).send();
    tokio::time::sleep(SECOND + SECOND / 2).await;

    let echo = "server=node 1,method=test.Test.Echo";
    let found = read(&snapshotter);
    assert_all(
        &found,
        &[
            (&format!("gorums_server_requests_total{{{echo},code=Ok}}"), 1.0),
            (&format!("gorums_server_requests_total{{{echo},code=FailedPrecondition}}"), 1.0),
            (&format!("gorums_server_handler_duration_seconds{{{echo}}}"), 2.0),
            ("gorums_server_connections{server=node 1}", 1.0),
            ("gorums_server_streams{server=node 1}", 1.0),
            ("gorums_server_handlers{server=node 1}", 1.0),
            ("gorums_server_peers{server=node 1}", 0.0),
            ("gorums_server_grpc_calls{server=node 1}", 0.0),
            ("gorums_server_named_clients{server=node 1}", 1.0),
        ],
    );

    drop((hanging, configuration));
    cluster.stop(1).await;
    assert_eq!(read(&snapshotter)["gorums_server_connections{server=node 1}"], 0.0);
    cluster.finish().await;

    // The interceptor can also be added on its own, for example to measure client callbacks.
    let _ = Server::builder().interceptor(MeasureHandlers::new("callbacks"));
}

#[tokio::test(start_paused = true)]
async fn abandoned_calls_and_calls_without_targets_are_counted() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, nodes) = faulty(Transport::Memory, 1).await;
    let configuration = cluster.configure(|builder| builder.metrics("replicas", SECOND)).unwrap();

    assert!(configuration.multicast(&NOTE, text("x")).map_request(|_, _| None).all().await.is_ok());
    let mut replies = configuration.quorum_call(&ECHO, text("x")).send();
    while replies.next().await.is_some_and(|_| replies.size() > 1) {}
    drop(replies);
    let call = configuration.quorum_call(&ECHO, text("x"));
    drop(call);

    let found = read(&snapshotter);
    let name = |method: &str, kind: &str, outcome: &str| {
        format!(
            "gorums_client_calls_total{{configuration=replicas,method=test.Test.{method},type={kind},outcome={outcome}}}"
        )
    };
    assert_eq!(found.get(&name("Note", "multicast", "ok")), Some(&1.0), "{found:#?}");
    assert_eq!(found.get(&name("Echo", "quorum_call", "ended")), Some(&1.0), "{found:#?}");
    assert_eq!(
        found.get(&name("Echo", "quorum_call", "dropped")),
        None,
        "a call that was never sent should not be counted"
    );

    drop((configuration, nodes));
    cluster.finish().await;
}

/// The result of `send` or `queued` is counted as the one-way call's outcome, as if the call had been
/// awaited.
#[tokio::test(start_paused = true)]
async fn one_way_call_counts_as_ok_if_enough_nodes_accept_it() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configure(|builder| builder.metrics("one-way", SECOND)).unwrap();
    configuration.wait_connected().await.unwrap();

    let skip_node2 = || {
        let call = configuration.multicast(&NOTE, text("x"));
        call.map_request(|request: &Text, node| (node.id().get() != 2).then(|| request.clone()))
    };
    skip_node2().send().unwrap();
    skip_node2().queued().await.unwrap();
    skip_node2().all().await.unwrap();
    let outcome = |outcome: &str| {
        format!(
            "gorums_client_calls_total{{configuration=one-way,method=test.Test.Note,type=multicast,outcome={outcome}}}"
        )
    };

    let found = read(&snapshotter);
    assert_all(&found, &[(&outcome("ok"), 3.0)]);
    assert_eq!(found.get(&outcome("send_failure")), None);

    cluster.stop(3).await;
    while configuration.node(3).unwrap().unicast(&NOTE, text("x")).send().is_ok() {
        tokio::time::sleep(SECOND / 10).await;
    }
    assert_all(&read(&snapshotter), &[(&outcome("send_failure"), 1.0)]);

    configuration.multicast(&NOTE, text("x")).majority().await.unwrap();
    assert_all(&read(&snapshotter), &[(&outcome("ok"), 1.0), (&outcome("send_failure"), 0.0)]);

    assert!(configuration.multicast(&NOTE, text("x")).send().is_err());
    assert_all(&read(&snapshotter), &[(&outcome("ok"), 0.0), (&outcome("send_failure"), 1.0)]);

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn calls_on_members_report_their_outcome() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let members = Members::new(cluster.configure(|builder| builder.metrics("members", SECOND)).unwrap());

    for (request, outcome) in [("x", "ok"), ("fail:2", "incomplete"), ("hang:2", "deadline_exceeded")] {
        let call = members.call(|nodes| nodes.quorum_call(&ECHO, text(request)).timeout(SECOND));
        assert_eq!(call.majority().await.is_ok(), outcome == "ok");
        let name = format!(
            "gorums_client_calls_total{{configuration=members,method=test.Test.Echo,type=quorum_call,outcome={outcome}}}"
        );
        assert_all(&read(&snapshotter), &[(&name, 1.0)]);
    }

    drop(members);
    cluster.finish().await;
}

/// A call ends once its last reply has been read, even if the reply stream is kept alive.
#[tokio::test(start_paused = true)]
async fn call_is_counted_when_its_last_reply_is_read() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let (mut cluster, _) = faulty(Transport::Memory, 2).await;
    let configuration = cluster.configure(|builder| builder.metrics("read", SECOND)).unwrap();
    let call = |what: &str| configuration.quorum_call(&ECHO, text(what)).timeout(SECOND);
    let mut answered = call("x").send();
    let mut late = call("hang:2").send();
    let outcome = |outcome: &str| {
        format!(
            "gorums_client_calls_total{{configuration=read,method=test.Test.Echo,type=quorum_call,outcome={outcome}}}"
        )
    };

    while answered.next().await.is_some() {}
    assert_all(&read(&snapshotter), &[(&outcome("ended"), 1.0)]);

    assert!(late.next().await.is_some_and(|reply| reply.result.is_ok()));
    assert_eq!(read(&snapshotter).get(&outcome("ended")), Some(&0.0));
    assert!(late.next().await.is_some_and(|reply| reply.result.is_err()));
    assert_all(&read(&snapshotter), &[(&outcome("ended"), 1.0)]);
    assert!(late.next().await.is_none());
    drop((answered, late));

    // If a terminal reads the replies, the terminal determines the call's outcome.
    let never = |_: &mut ReplySet<Text>| None::<()>;
    assert!(call("x").send().quorum(never).await.is_err());
    assert_eq!(call("x").send().first_n(2).await.len(), 2);
    let found = read(&snapshotter);
    assert_all(&found, &[(&outcome("incomplete"), 1.0), (&outcome("ok"), 1.0), (&outcome("ended"), 0.0)]);

    drop(configuration);
    cluster.finish().await;
}

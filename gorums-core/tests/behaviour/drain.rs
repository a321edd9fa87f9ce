//! Tests how long a graceful stop waits by default, and how it reports the work that it loses.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use gorums_core::testing::{Cluster, Traffic};
use gorums_core::{CallType, Configuration, DrainError, Method, NodeErrorKind, Server, System, SystemError};
use test_support::Log;
use tokio::time::{Instant, sleep};

use crate::common::{
    ECHO, KIB, MS, NOTE, OnConfiguration, OnNode, SECOND, ServiceFn, Test, Text, Transport, faulty,
    service_fn, text,
};

/// The default limit for open-ended streams and silent peers, plus some slack.
const GRACE: Duration = Duration::from_millis(1_100);
const WATCH: Method<Text, Text> = Method::prost("test.Watcher.Watch", CallType::StreamingQuorumCall);

/// Returns a service whose stream never ends, and which notices a cancellation only if its request says so.
fn watcher() -> ServiceFn {
    service_fn(|methods| {
        methods.streaming(&WATCH, &Arc::new(()), |_, ctx, request: Text, _updates| async move {
            ctx.release();
            if request.text == "attentive" {
                ctx.cancelled().await;
            } else {
                pending::<()>().await;
            }
            Ok(())
        });
    })
}

async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    (work.await, start.elapsed())
}

/// Queues one-way messages that take this many seconds to send, closes, and returns the result and the number
/// of messages that did not arrive.
async fn close_with_backlog(seconds: u64) -> (Result<(), DrainError>, usize) {
    let messages = 10 * seconds as usize;
    let (mut cluster, services) = faulty(Transport::Memory, 1).await;
    cluster.faults(1).set_link(20 * MS, 8 * 100 * KIB as u64 * 10);
    let nodes = cluster.configuration();

    for _ in 0..messages {
        nodes.multicast(&NOTE, text(&"x".repeat(100 * KIB))).send().unwrap();
    }
    let closed = nodes.try_close().await;

    sleep(60 * SECOND).await;
    (closed, messages - services[0].seen.texts.lock().unwrap().len())
}

#[tokio::test(start_paused = true)]
async fn close_delivers_messages_that_fit_within_the_default_timeout() {
    assert_eq!(close_with_backlog(4).await, (Ok(()), 0));
}

#[tokio::test(start_paused = true)]
async fn close_reports_messages_that_it_could_not_deliver() {
    let (closed, lost) = close_with_backlog(12).await;

    assert_ne!(lost, 0);
    assert_ne!(closed.unwrap_err().interrupted_streams, 0);
}

#[tokio::test(start_paused = true)]
async fn close_reports_messages_for_a_node_that_is_down() {
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    cluster.kill(1).await;
    let nodes = cluster.configuration();
    nodes.multicast(&NOTE, text("x")).send().unwrap();

    let (closed, took) = timed(nodes.try_close()).await;

    assert_eq!(closed.unwrap_err().missed_requests, 1);
    assert!(took < GRACE, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_finishes_a_default_call_and_reports_a_longer_one() {
    for (work, dropped_handlers) in [("sleep:4000", 0), ("sleep:6000", 1)] {
        let (mut cluster, _) = faulty(Transport::Memory, 1).await;
        let nodes = cluster.configuration();
        let call = nodes.nodes()[0].rpc(&ECHO, text(work)).no_timeout().send();
        sleep(10 * MS).await;

        let (reply, stopped) = tokio::join!(call, cluster.server(1).unwrap().try_shutdown());

        assert_eq!(reply.is_ok(), dropped_handlers == 0, "{work}");
        assert_eq!(stopped.is_ok(), dropped_handlers == 0, "{work}");
        assert_eq!(stopped.err().unwrap_or_default().dropped_handlers, dropped_handlers);
    }
}

#[tokio::test(start_paused = true)]
async fn system_reports_a_dropped_local_handler() {
    let network = gorums_core::testing::Network::new();
    let bound = System::builder().own(1).node(1, "member:1").with_incoming(network.listen("member:1"));
    let system = bound.unwrap().add_service(Test::new(1)).serve();
    let _call = system.configuration().nodes()[0].rpc(&ECHO, text("sleep:60000")).no_timeout().send();
    sleep(10 * MS).await;

    let Err(SystemError::Stop(error)) = system.try_stop().await else { panic!("the loss was not reported") };

    assert_eq!(error.downcast_ref::<DrainError>().unwrap().dropped_handlers, 1);
}

#[tokio::test(start_paused = true)]
async fn idle_peers_do_not_delay_a_stop() {
    // A silent client's connection gets another half second after its stream has ended.
    for (traffic, limit) in [(Traffic::Forward, 10 * MS), (Traffic::Hold, GRACE + 500 * MS)] {
        let (mut cluster, _) = faulty(Transport::Memory, 1).await;
        let closing = cluster.configuration();
        let staying = cluster.configuration();
        for nodes in [&closing, &staying] {
            nodes.quorum_call(&ECHO, text("x")).all().await.unwrap();
        }
        cluster.faults(1).set_both(traffic);

        let (closed, close_took) = timed(closing.try_close()).await;
        let (stopped, shutdown_took) = timed(cluster.server(1).unwrap().try_shutdown()).await;

        assert_eq!((closed, stopped), (Ok(()), Ok(())), "{traffic:?}");
        assert!(close_took < limit.min(GRACE), "{traffic:?}: {close_took:?}");
        assert!(shutdown_took < limit, "{traffic:?}: {shutdown_took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn open_ended_streams_do_not_delay_a_stop() {
    let server = |_| Server::builder().add_service(watcher()).add_service(Test::new(1));
    let mut cluster = Cluster::in_memory(1, server).await;
    let local = Configuration::builder().local_node(1, watcher()).connect_lazy().unwrap();
    let watch = |nodes: &Configuration, how| nodes.streaming_call(&WATCH, text(how)).no_timeout().send();

    // The node confirms one-way messages only after its streaming handlers have ended.
    let with_message = cluster.configuration();
    with_message.multicast(&NOTE, text("x")).send().unwrap();
    for (nodes, how) in [(with_message, "attentive"), (cluster.configuration(), "deaf"), (local, "deaf")] {
        let mut replies = watch(&nodes, how);
        sleep(10 * MS).await;

        let (closed, took) = timed(nodes.try_close()).await;

        assert_eq!(closed, Ok(()), "{how}");
        assert!(took < GRACE, "{how}: {took:?}");
        assert!(matches!(replies.next().await.unwrap().result.unwrap_err().kind(), NodeErrorKind::Closed));
    }

    let nodes = cluster.configuration();
    let mut replies = watch(&nodes, "deaf");
    sleep(10 * MS).await;

    let (stopped, took) = timed(cluster.server(1).unwrap().try_shutdown()).await;

    assert_eq!(stopped, Ok(()));
    assert!(took < GRACE, "{took:?}");
    replies.next().await.unwrap().result.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn interrupted_stream_does_not_count_as_a_dropped_handler() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let mut cluster = Cluster::of_systems(2, |member| member.add_service(Test::new(1))).await;
    let nodes = cluster.system(1).configuration().clone();
    nodes.quorum_call(&ECHO, text("x")).all().await.unwrap();

    cluster.between(1, 2).set_both(Traffic::Hold);
    nodes.multicast(&NOTE, text("x")).send().unwrap();
    cluster.stop(1).await;

    assert_eq!(log.take_lines("interrupted streams: 1, dropped handlers: 0").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn close_does_not_warn_after_a_majority_read_with_a_node_down() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    cluster.kill(3).await;
    let nodes = cluster.configuration();
    nodes.quorum_call(&ECHO, text("x")).majority().await.unwrap();

    nodes.close().await;

    assert_eq!(log.take_lines("unfinished work"), [""; 0]);
}

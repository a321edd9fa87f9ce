//! Tests what happens to running handlers and their calls when a server stops or a caller closes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::*;
use gorums_core::*;

/// A generous timeout whose only purpose is to turn a hang into a test failure.
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::test(start_paused = true)]
async fn default_shutdown_lets_running_handlers_reply() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 1).await;
    let configuration = cluster.configuration();
    let call = configuration.nodes()[0].rpc(&ECHO, text("sleep:300")).send();
    tokio::time::sleep(10 * MS).await;
    assert_eq!(nodes[0].seen.texts.lock().unwrap().len(), 1);

    let (reply, ()) = tokio::join!(call, cluster.stop(1));
    assert!(reply.is_ok(), "{}", reply.unwrap_err());
}

#[tokio::test(start_paused = true)]
async fn draining_node_does_not_use_up_the_time_of_a_failover() {
    let (cluster, _nodes) = &mut faulty(Transport::Memory, 2).await;
    let configuration = cluster.configuration();
    let first = &configuration.nodes()[0];
    let slow = first.rpc(&ECHO, text("sleep:4500")).send();
    tokio::time::sleep(10 * MS).await;

    let failover = async {
        tokio::time::sleep(10 * MS).await;
        first.rpc(&ECHO, text("x")).timeout(1500 * MS).failover(&configuration).await
    };
    let (reply, slow_reply, ()) = tokio::join!(failover, slow, cluster.stop(1));

    assert_eq!(reply.unwrap().number, 2);
    assert_eq!(slow_reply.unwrap().number, 1);
}

#[tokio::test]
async fn graceful_shutdown_lets_running_handlers_reply() {
    let test = Test::new(1);
    let (address, server) =
        spawn_tcp(Server::builder().add_service(test.clone()).drain_timeout(PATIENCE)).await;
    let configuration = Configuration::builder().nodes([address]).connect_lazy().unwrap();
    let call = configuration.nodes()[0].rpc(&ECHO, text("sleep:300")).timeout(PATIENCE).send();
    soon("seen", PATIENCE, || test.seen.texts.lock().unwrap().len() == 1).await;

    let (reply, ()) = tokio::join!(call, server.shutdown());
    assert!(reply.is_ok(), "{}", reply.unwrap_err());
}

/// Returns a service that echoes the request once, and then waits until it is cancelled.
fn watched() -> ServiceFn {
    service_fn(|methods| {
        methods.streaming(&COUNT, &Arc::new(()), |_, ctx, request: Text, mut updates| async move {
            ctx.release();
            let result = if request.text == "fail" { Err(Status::cancelled("told to end")) } else { Ok(()) };
            updates.send(request).await?;
            ctx.cancelled().await;
            result
        });
    })
}

/// Starts two streaming calls on `nodes`, awaits `close`, and returns the errors that end the calls.
async fn watch(nodes: &Configuration, close: impl Future<Output = ()>) -> Vec<NodeErrorKind> {
    let watch = |how| nodes.streaming_call(&COUNT, text(how)).no_timeout().send();
    let mut watches = [watch("end"), watch("fail")];
    for watch in &mut watches {
        watch.next().await.unwrap().result.unwrap();
    }

    within("closing", close).await;

    let mut ends = Vec::new();
    for mut watch in watches {
        let end = watch.next().await.expect("an interrupted stream should end with an error");
        ends.push(end.result.unwrap_err().kind().clone());
    }
    ends
}

/// A streaming handler may never finish by itself. If shutdown waited for it, every shutdown would take the
/// full drain timeout.
#[tokio::test(start_paused = true)]
async fn endless_streams_do_not_delay_shutdown() {
    const HOUR: Duration = Duration::from_secs(3600);
    let server = |_| Server::builder().add_service(watched()).drain_timeout(HOUR);
    let mut cluster = gorums_core::testing::Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();

    let ends = watch(&configuration, cluster.stop(1)).await;
    assert!(matches!(ends[..], [NodeErrorKind::ConnectionLost, NodeErrorKind::ConnectionLost]), "{ends:?}");

    // The same holds for a client's callback handlers, and for the local node's handlers.
    cluster.start(1).await;
    let client = cluster.configure(|builder| builder.serve_callbacks(watched()).drain_timeout(HOUR)).unwrap();
    client.wait_connected().await.unwrap();
    let clients = cluster.server(1).unwrap().wait_for_clients(|clients| clients.len() == 1).await.unwrap();
    watch(&clients, client.close()).await;

    let local = Configuration::builder().local_node(1, watched()).drain_timeout(HOUR).connect_lazy().unwrap();
    let ends = watch(&local, local.close()).await;
    assert!(matches!(ends[..], [NodeErrorKind::Closed, NodeErrorKind::Closed]), "{ends:?}");
}

/// A stopping server gives its handlers the full drain timeout, however long ago their callers started to
/// close.
#[tokio::test(start_paused = true)]
async fn handler_gets_full_drain_timeout_while_caller_is_closing() {
    const SECOND: Duration = Duration::from_secs(1);
    let test = Test::new(1);
    let service = test.clone();
    let server = move |_| Server::builder().add_service(service.clone()).drain_timeout(5 * SECOND);
    let mut cluster = testing::Cluster::in_memory(1, server).await;
    let configuration = cluster.configure(|builder| builder.drain_timeout(60 * SECOND)).unwrap();
    let call = configuration.nodes()[0].rpc(&ECHO, text("sleep:12000")).timeout(60 * SECOND).send();
    eventually("the handler", || !test.seen.texts.lock().unwrap().is_empty()).await;

    let stop = async {
        tokio::time::sleep(10 * SECOND).await;
        cluster.stop(1).await;
    };
    let (reply, ..) = tokio::join!(call, configuration.close(), stop);
    reply.unwrap();
    cluster.finish().await;
}

#[tokio::test]
async fn close_with_unlimited_drain_timeout_finishes_after_server_aborts() {
    let cluster = Cluster::start(1).await;
    let configuration = Configuration::builder()
        .nodes(cluster.addresses.iter().map(ToString::to_string))
        .drain_timeout(Duration::MAX)
        .connect_lazy()
        .unwrap();
    configuration.quorum_call(&ECHO, text("x")).timeout(PATIENCE).all().await.unwrap();

    let call = configuration.nodes()[0].rpc(&ECHO, text("sleep:100000")).no_timeout().send();
    soon("seen", PATIENCE, || cluster.seen(0).len() == 2).await;

    // Aborting the server makes the client check whether it has finished draining.
    cluster.handles[0].abort().await;
    let cloned = configuration.clone();
    within("close", cloned.close()).await;

    call.await.unwrap_err();
    let error = configuration.nodes()[0].rpc(&ECHO, text("x")).timeout(PATIENCE).send().await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error:?}");
    assert!(!configuration.nodes()[0].is_connected());
    let error = configuration.wait_connected().await.unwrap_err();
    assert!(
        matches!(error, ConfigError::Connect(errors) if matches!(errors[0].kind(), NodeErrorKind::Closed))
    );
}

/// A caller that closes with calls in flight half-closes the stream, waits, and then resets the stream.
#[tokio::test]
async fn handler_is_cancelled_when_caller_closes() {
    let (mut cluster, nodes) = faulty(Transport::Memory, 1).await;
    let configuration =
        cluster.configure(|builder| builder.drain_timeout(Duration::from_millis(10))).unwrap();
    let call = configuration.nodes()[0].rpc(&ECHO, text("hang")).timeout(Duration::from_secs(60)).send();
    let cancellations = || nodes[0].seen.cancelled.load(std::sync::atomic::Ordering::SeqCst);
    eventually("the handler", || !nodes[0].seen.texts.lock().unwrap().is_empty()).await;

    within("close", configuration.close()).await;

    let error = within("the call", call).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error}");
    eventually("the handler is cancelled", || cancellations() == 1).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn congested_stream_detects_closed_peer() {
    let cluster = Cluster::start(1).await;
    let configuration = Configuration::builder()
        .nodes(cluster.addresses.iter().map(ToString::to_string))
        .drain_timeout(50 * MS)
        .connect_lazy()
        .unwrap();

    let call = configuration.nodes()[0].rpc(&ECHO, text("hang")).timeout(Duration::from_secs(3600)).send();
    soon("seen", PATIENCE, || cluster.seen(0).len() == 1).await;

    // These messages pile up behind the hung handler.
    for _ in 0..1500 {
        configuration.multicast(&NOTE, text("note")).overflow(Overflow::Wait).all().await.unwrap();
    }
    tokio::time::sleep(200 * MS).await;

    configuration.close().await;
    drop(call);
    drop(configuration);

    soon("the handler is cancelled", Duration::from_secs(10), || {
        cluster.nodes[0].seen.cancelled.load(Ordering::SeqCst) == 1
    })
    .await;
}

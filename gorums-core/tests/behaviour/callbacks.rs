//! Calls from a server to its clients, over the connections that the clients opened.

use std::sync::Arc;

use crate::common::{
    COUNT, ECHO, NOTE, OnConfiguration, OnNode, SAFE, SECOND, ServiceFn, Test, Transport, answering,
    cluster_of, eventually, faulty, number, service_fn, spawn, text, within,
};
use futures_util::StreamExt;
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, NodeErrorKind, QuorumErrorKind, Server, ServerHandle, Service, Status};
use tokio::time::Instant;

fn client(cluster: &mut Cluster, test: &Test) -> Configuration {
    cluster.configure(|builder| builder.serve_callbacks(test.clone())).unwrap()
}

async fn clients(server: &ServerHandle, count: usize) -> Configuration {
    within("clients", server.wait_for_clients(|clients| clients.len() == count)).await.unwrap()
}

#[tokio::test]
async fn every_call_type_reaches_clients() {
    let (mut cluster, _) = faulty(Transport::Tcp, 1).await;
    let tests: Vec<_> = (1..=3).map(Test::new).collect();
    let configurations: Vec<_> = tests.iter().map(|test| client(&mut cluster, test)).collect();
    for configuration in &configurations {
        configuration.wait_connected().await.unwrap();
    }

    let server = cluster.server(1).unwrap().clone();
    let clients = clients(&server, 3).await;
    assert!(clients.node_ids().all(|id| id.get() >= 1 << 20), "{clients}");

    let reply = clients.quorum_call(&ECHO, text("x")).all().await.unwrap();
    assert_eq!(reply.text, "x");
    assert!((1..=3).contains(&reply.number), "answered by a client");

    let first = &clients.nodes()[0];
    first.rpc(&ECHO, text("x")).await.unwrap();
    first.unicast(&NOTE, number(7)).await.unwrap();
    clients.multicast(&NOTE, number(8)).all().await.unwrap();

    let counts: Vec<_> = clients.streaming_call(&COUNT, number(5)).send().collect().await;
    assert_eq!(counts.len(), 15);

    let error = first.rpc(&ECHO, text("fail")).await.unwrap_err();
    assert_eq!(error.status().unwrap().message(), "told to fail");

    // The client's own calls to the server are independent of the callbacks.
    configurations[0].quorum_call(&ECHO, text("x")).all().await.unwrap();
    assert_eq!(tests.iter().filter(|test| test.seen.numbers.lock().unwrap().contains(&8)).count(), 3);

    let unknown = first.rpc(&crate::common::UNKNOWN, text("x")).await.unwrap_err();
    assert_eq!(unknown.status().unwrap().code(), gorums_core::Code::Unimplemented);
    assert!(clients.extend([(7, "10.0.0.7:1")]).is_err());

    drop(clients);
    cluster.finish().await;
}

/// Returns a service whose handler calls its caller back before replying, which must not deadlock.
fn calls_back() -> impl Service {
    answering(&ECHO, (), |_, ctx, request| async move {
        let caller = ctx.caller().ok_or_else(|| Status::failed_precondition("offers no services"))?;
        let reply = caller.rpc(&ECHO, request).await?;
        Ok(crate::common::Text { text: reply.text, number: caller.id().get().into() })
    })
}

#[tokio::test]
async fn handler_calls_its_caller_back() {
    let mut cluster = Cluster::over_tcp(1, |_| Server::builder().add_service(calls_back())).await;
    let test = Test::new(1);
    let configuration = client(&mut cluster, &test);
    let node = configuration.node(1).unwrap();

    let calls: Vec<_> = (0..64).map(|call| node.rpc(&ECHO, number(call)).send()).collect();
    for call in calls {
        assert_eq!(within("call", call).await.unwrap().number, 1 << 20);
    }
    assert_eq!(*test.seen.numbers.lock().unwrap(), (0..64).collect::<Vec<_>>(), "in order");

    let plain = cluster.configuration();
    let error = plain.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap_err();
    assert_eq!(error.status().unwrap().message(), "offers no services");
    cluster.finish().await;
}

/// Returns a service that implements only the `SAFE` method of `Test`.
fn offers_safe(test: Test) -> impl Service {
    answering(&SAFE, test, |test, _, request| async move {
        test.seen.texts.lock().unwrap().push(request.text.clone());
        Ok(request)
    })
}

/// A server cannot call a method that the client does not offer as a callback, even if the client serves it
/// elsewhere.
#[tokio::test]
async fn server_can_call_only_offered_methods() {
    let (mut cluster, _) = faulty(Transport::Tcp, 1).await;
    let test = Test::new(1);
    let elsewhere = Server::builder().add_service(test.clone()).bind("127.0.0.1:0").await.unwrap();
    let handle = elsewhere.handle();
    let serving = spawn(elsewhere.serve());

    let offered = offers_safe(test.clone());
    let configuration = cluster.configure(|builder| builder.serve_callbacks(offered)).unwrap();
    configuration.wait_connected().await.unwrap();
    let server = cluster.server(1).unwrap().clone();
    let clients = clients(&server, 1).await;
    let client = &clients.nodes()[0];

    let error = client.rpc(&ECHO, text("not offered")).await.unwrap_err();
    assert_eq!(error.status().unwrap().code(), gorums_core::Code::Unimplemented);

    let replies: Vec<_> = clients.streaming_call(&COUNT, number(3)).send().collect().await;
    assert_eq!(replies.len(), 1, "{replies:?}");
    assert!(replies[0].result.is_err(), "{replies:?}");

    client.unicast(&NOTE, number(8)).await.unwrap();
    client.rpc(&SAFE, text("offered")).await.unwrap();
    assert_eq!(*test.seen.texts.lock().unwrap(), ["offered"]);
    assert!(test.seen.numbers.lock().unwrap().is_empty());

    drop(clients);
    handle.shutdown().await;
    serving.await.unwrap().unwrap();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn disconnected_client_is_removed_and_its_calls_fail() {
    let (mut cluster, _) = faulty(Transport::Memory, 1).await;
    let test = Test::new(1);
    let configuration = client(&mut cluster, &test);
    configuration.wait_connected().await.unwrap();
    let server = cluster.server(1).unwrap().clone();
    let mut changes = server.client_changes();
    let with_client = clients(&server, 1).await;

    let hanging = with_client.quorum_call(&ECHO, text("hang")).send();
    tokio::time::sleep(SECOND).await;
    cluster.faults(1).reset();
    let replies: Vec<_> = hanging.collect().await;
    let error = replies[0].result.as_ref().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{error}");

    let error = with_client.quorum_call(&ECHO, text("x")).all().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "the old node stays disconnected");

    // When the client reconnects, the server sees it as a new node.
    let node = configuration.node(1).unwrap();
    node.rpc(&ECHO, text("x")).wait_for_ready(true).await.unwrap();
    let again = clients(&server, 1).await;
    assert_ne!(again, with_client);
    again.quorum_call(&ECHO, text("x")).all().await.unwrap();

    configuration.close().await;
    clients(&server, 0).await;
    let mut seen = vec![];
    while let Some(Some(change)) = futures_util::FutureExt::now_or_never(changes.next()) {
        seen.push(change.len());
    }
    assert_eq!(seen.last(), Some(&0));

    drop((with_client, again));
    cluster.finish().await;
}

/// G1 holds for callbacks, even across reconnects and when handlers release their turn.
#[tokio::test]
async fn callbacks_are_handled_in_order() {
    let (mut cluster, _) = faulty(Transport::Tcp, 1).await;
    let test = Test::new(1);
    let configuration = client(&mut cluster, &test);
    configuration.wait_connected().await.unwrap();
    let server = cluster.server(1).unwrap().clone();

    for round in 0..20 {
        let clients = clients(&server, 1).await;
        let commands = ["", "yield", "release-sleep:1", "yield-release"];
        let calls: Vec<_> = (0..100)
            .map(|call| crate::common::Text {
                text: commands[call % 4].into(),
                number: round * 100 + call as u64,
            })
            .map(|request| clients.quorum_call(&ECHO, request).send())
            .collect();

        if round % 2 == 0 {
            for mut call in calls {
                within("call", call.next()).await.unwrap().result.unwrap();
            }
        } else {
            cluster.faults(1).reset();
            for mut call in calls {
                let _ = within("call", call.next()).await;
            }
            let node = configuration.node(1).unwrap();
            within("reconnect", node.rpc(&SAFE, text("x")).wait_for_ready(true)).await.unwrap();
        }
    }

    assert!(test.seen.numbers.lock().unwrap().is_sorted());
    assert_eq!(test.seen.overlaps.load(std::sync::atomic::Ordering::SeqCst), 0);
    cluster.finish().await;
}

/// Returns a service whose handler holds its turn until `resume` is notified, and then calls its caller back.
fn calls_back_later(resume: Arc<tokio::sync::Notify>) -> ServiceFn {
    service_fn(move |methods| {
        methods.two_way(&ECHO, &resume, |resume, ctx, request| async move {
            resume.notified().await;
            let caller = ctx.caller().ok_or_else(|| Status::failed_precondition("offers no services"))?;
            Ok(caller.rpc(&ECHO, request).await?)
        });
        methods.one_way(&NOTE, &resume, |_, ctx, _| async move { drop(ctx) });
    })
}

/// Requests queued behind a handler do not block the callback reply that the handler is waiting for.
#[tokio::test(start_paused = true)]
async fn full_stream_still_carries_callback_replies() {
    let resume = Arc::new(tokio::sync::Notify::new());
    let mut cluster = cluster_of(&[calls_back_later(resume.clone())]).await;
    let test = Test::new(1);
    let configuration = client(&mut cluster, &test);
    configuration.wait_connected().await.unwrap();
    let node = configuration.node(1).unwrap();
    let call = node.rpc(&ECHO, text("x")).timeout(10 * SECOND).send();

    // Fill the stream, until three sends in a row fail.
    let mut failures = 0;
    while failures < 3 {
        let bulk = crate::common::Text { text: "x".repeat(16 << 10), number: 0 };
        let is_queued = node.unicast(&NOTE, bulk).timeout(60 * SECOND).send().is_ok();
        failures = if is_queued { 0 } else { failures + 1 };
        if failures > 0 {
            tokio::time::sleep(SECOND / 10).await;
        }
    }
    let sent = node.stats().queue.sent;
    assert!(sent > 128, "the stream is full after {sent} messages");

    resume.notify_one();
    assert_eq!(call.await.unwrap().number, 1);

    drop(configuration);
    cluster.finish().await;
}

/// During shutdown, a server keeps reading its clients' replies, because handlers may be waiting for them.
#[tokio::test(start_paused = true)]
async fn handler_finishes_callback_during_shutdown() {
    let mut cluster = Cluster::in_memory(1, |_| Server::builder().add_service(calls_back())).await;
    let test = Test::new(1);
    let configuration = client(&mut cluster, &test);
    let call = configuration.node(1).unwrap().rpc(&ECHO, text("sleep:500")).send();
    eventually("the callback", || !test.seen.texts.lock().unwrap().is_empty()).await;

    let start = Instant::now();
    cluster.stop(1).await;
    assert!(start.elapsed() < SECOND, "{:?}", start.elapsed());
    assert_eq!(call.await.unwrap().text, "sleep:500");

    cluster.finish().await;
}

/// G3: calls to clients end when the server stops, regardless of other activity on their streams.
#[tokio::test]
async fn calls_to_clients_end_when_server_is_aborted() {
    let server = Server::builder().add_service(Test::new(1)).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    let handle = server.handle();
    let serving = spawn(server.serve());

    let test = Test::new(1);
    let configuration =
        Configuration::builder().nodes([address]).serve_callbacks(test.clone()).connect_lazy().unwrap();

    let busy = configuration.quorum_call(&ECHO, text("sleep:60000")).send();
    let clients = clients(&handle, 1).await;
    let waits = clients.nodes()[0].rpc(&ECHO, text("hang")).timeout(3_600 * SECOND).send();
    eventually("the callback", || !test.seen.texts.lock().unwrap().is_empty()).await;

    handle.abort().await;
    let error = within("the failure", waits).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Closed), "{error}");

    drop(busy);
    configuration.close().await;
    serving.await.unwrap().unwrap();
}

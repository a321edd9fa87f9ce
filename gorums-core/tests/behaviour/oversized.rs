//! A message that is too long for its receiver fails only its own call.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{
    COUNT, ECHO, KIB, NOTE, OnConfiguration, OnNode, SAFE, Test, Text, answering, number, service_fn, text,
};
use gorums_core::testing::{Cluster, Direction, Traffic};
use gorums_core::{Code, MetadataMap, NodeErrorKind, Server, Service};

#[tokio::test(start_paused = true)]
async fn oversized_request_fails_only_its_own_call() {
    let test = Test::new(1);
    let seen = test.seen.clone();
    let server = move |_| Server::builder().max_message_size(KIB).add_service(test.clone());
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();
    let other = node.rpc(&ECHO, text("release-sleep:500")).send();

    for method in [&ECHO, &SAFE] {
        let error =
            node.rpc(method, text(&"x".repeat(2 * KIB))).timeout(Duration::from_secs(60)).await.unwrap_err();
        assert_eq!(error.status().unwrap().code(), Code::OutOfRange, "{error}");
        assert!(error.to_string().contains("longer than the limit of 1024"), "{error}");
        assert!(!error.is_ambiguous());
        assert!(!error.is_transient());
    }
    node.unicast(&NOTE, text(&"x".repeat(2 * KIB))).await.unwrap();

    assert!(node.rpc(&ECHO, text("x")).await.is_ok());
    assert!(other.await.is_ok(), "other calls should be unaffected");
    assert_eq!(node.stats().connections, 1);
    assert_eq!(*seen.texts.lock().unwrap(), ["release-sleep:500", "x"]);

    drop(configuration);
    cluster.finish().await;
}

/// G5: the rejection of an oversized message does not name the method, and may arrive after many later calls
/// have ended.
#[tokio::test(start_paused = true)]
async fn late_rejection_counts_as_missed_only_for_one_way_message() {
    let server = |_| Server::builder().max_message_size(KIB).add_service(Test::new(1));
    let mut cluster = Cluster::in_memory(2, server).await;
    let configuration = cluster.configuration();
    let [slow, other] = [1, 2].map(|id| configuration.node(id).unwrap());
    let long = || text(&"x".repeat(2 * KIB));
    configuration.multicast(&NOTE, text("x")).await.unwrap();

    for is_one_way in [false, true] {
        cluster.faults(1).set(Direction::ToClient, Traffic::StopReading);
        if is_one_way {
            slow.unicast(&NOTE, long()).await.unwrap();
        } else {
            slow.rpc(&ECHO, long()).timeout(Duration::from_millis(100)).await.unwrap_err();
        }

        for _ in 0..100 {
            other.rpc(&ECHO, text("x")).await.unwrap();
        }

        cluster.faults(1).set(Direction::ToClient, Traffic::Forward);
        slow.rpc(&ECHO, text("after the refusal")).await.unwrap();
        assert_eq!(slow.stats().missed, u64::from(is_one_way));
    }
}

/// Returns a service that replies with a text of the requested length.
fn long_replies() -> impl Service {
    answering(&ECHO, (), |_, _, request: Text| async move { Ok(text(&"x".repeat(request.number as usize))) })
}

/// G3: even a caller that reads slowly learns that its requests were rejected.
#[tokio::test(start_paused = true)]
async fn oversized_requests_are_rejected_while_replies_are_backed_up() {
    let server = |_| Server::builder().max_message_size(2 * KIB * KIB).add_service(long_replies());
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();
    let node = configuration.node(1).unwrap();
    let call = |request| node.rpc(&ECHO, request).timeout(Duration::from_secs(60));
    call(text("warm up")).await.unwrap();

    cluster.faults(1).set(Direction::ToClient, Traffic::StopReading);
    let mut replies = Vec::new();
    for _ in 0..5 {
        replies.push(call(number(2_000_000)).send());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let mut metadata = MetadataMap::new();
    metadata.insert("x-client", "x".repeat(17 * KIB).parse().unwrap());
    let rejected = [call(text(&"x".repeat(3 * KIB * KIB))).send(), call(text("x")).metadata(metadata).send()];
    tokio::time::sleep(Duration::from_secs(1)).await;

    cluster.faults(1).set(Direction::ToClient, Traffic::Forward);
    for reply in replies {
        assert_eq!(reply.await.unwrap().text.len(), 2_000_000);
    }
    for rejected in rejected {
        assert_eq!(rejected.await.unwrap_err().status().unwrap().code(), Code::OutOfRange);
    }

    drop(configuration);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn oversized_reply_fails_only_its_own_call() {
    let mut cluster = Cluster::in_memory(1, |_| Server::builder().add_service(Test::new(1))).await;
    let mut long = MetadataMap::new();
    long.insert("x-client", "x".repeat(2 * KIB).parse().unwrap());
    let small = cluster.configure(|builder| builder.max_message_size(KIB).metadata(long)).unwrap();
    let node = small.node(1).unwrap();
    let other = node.rpc(&ECHO, text("release-sleep:500")).send();

    for method in [&ECHO, &SAFE] {
        let error = node.rpc(method, text("connection-meta")).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Decode), "{error}");
        assert!(error.is_ambiguous(), "{error}");
        assert!(format!("{error:#}").contains("longer than the limit of 1024"), "{error}");
    }

    assert!(node.rpc(&ECHO, text("x")).await.is_ok());
    assert!(other.await.is_ok(), "other calls should be unaffected");
    assert_eq!(node.stats().connections, 1);
    assert_eq!(small.pending(), 0);

    drop(small);
    cluster.finish().await;
}

/// Returns a service whose handler sends an oversized update, and never finishes unless it fails or is
/// cancelled.
fn endless() -> impl Service {
    service_fn(|methods| {
        methods.streaming(&COUNT, &Arc::new(()), |_, ctx, request: Text, mut updates| async move {
            let sent = updates.send(text(&"x".repeat(2 * KIB))).await;
            if request.text == "sends" {
                sent?;
                pending::<()>().await;
            }
            ctx.cancelled().await;
            Ok(())
        });
    })
}

/// A caller that has received an error does not send a cancellation, so the node must end the handler itself.
#[tokio::test(start_paused = true)]
async fn oversized_update_ends_its_handler() {
    let server = |_| Server::builder().max_message_size(KIB).add_service(endless());
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();

    for how in ["sends", "listens"] {
        let mut updates = configuration.streaming_call(&COUNT, text(how)).no_timeout().send();
        let error = updates.next().await.unwrap().result.unwrap_err();
        assert_eq!(error.status().unwrap().code(), Code::Internal, "{error}");
        assert!(updates.next().await.is_none());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.server(1).unwrap().stats().handlers, 0, "{how}");
    }

    drop(configuration);
    cluster.finish().await;
}

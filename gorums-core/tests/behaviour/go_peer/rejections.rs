//! Servers that respond to a new stream with a status, either before or after handling requests.

use std::time::Duration;

use gorums_core::{Code, NodeErrorKind, Retry, Server, Status};
use http::Response;

use crate::common::{ECHO, OnNode, spawn, text, within};
use crate::go_peer::server::{Acceptance, GoServer};
use crate::go_peer::storage::{READ_RPC, WRITE_RPC};
use crate::go_peer::with_id;
use crate::vectors::{conversation, found, read, write};

const UNAUTHENTICATED: Code = Code::Unauthenticated;

fn answer(http: u16, code: Option<Code>, headers: &[(&str, &str)]) -> Response<()> {
    let mut response = Response::builder().status(http).header("content-type", "application/grpc");
    if let Some(code) = code {
        response = response.header("grpc-status", (code as i32).to_string());
    }
    for (name, value) in headers {
        response = response.header(*name, *value);
    }
    response.body(()).unwrap()
}

/// G5: an older Go server sends no headers until its first message, so a status may arrive in their place after a
/// handler has already received the request. The status can come from a failed stream, or from a proxy that
/// timed out.
#[tokio::test]
async fn status_after_request_is_ambiguous() {
    for response in [
        answer(200, Some(Code::ResourceExhausted), &[]),
        answer(200, Some(UNAUTHENTICATED), &[]),
        answer(200, Some(Code::Unavailable), &[("server", "envoy")]),
        answer(504, None, &[]),
        answer(502, Some(Code::Unimplemented), &[]),
    ] {
        let what = format!("{response:?}");
        let server = GoServer::accepting(Acceptance::Silent).await;
        let configuration = server.configuration();
        let node = configuration.node(1).unwrap();

        let call = node.rpc(&WRITE_RPC, write("v")).wait_for_ready(true).retry(Retry::up_to(3)).send();
        let mut peer = server.accept().await;
        peer.receive().await;
        let _rest = peer.end_with(response);

        let error = within(&what, call).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{what}: {error}");
        assert!(error.is_ambiguous(), "{what}: {error}");

        // The write is not retried, so the next request to arrive is the read.
        let next = node.rpc(&READ_RPC, read("k")).wait_for_ready(true).send();
        let mut peer = server.accept().await;
        peer.answer_probe().await;
        let request = peer.receive().await;
        assert_eq!(request.method_name(), READ_RPC.name(), "{what}");
        peer.send(&with_id(&conversation(&[2], "node1", false)[1].bytes, request.message_seq_no)).await;
        assert_eq!(next.await.unwrap(), found("val-A"), "{what}");
    }
}

/// Some responses can only be sent before any handler has run. The resulting error is not ambiguous, so even
/// a non-idempotent call can be retried.
#[tokio::test]
async fn stream_rejection_is_not_ambiguous() {
    for response in [
        answer(200, Some(Code::Unimplemented), &[]),
        answer(200, Some(UNAUTHENTICATED), &[("gorums-features", "cancel,end,window")]),
        answer(401, None, &[]),
        answer(404, None, &[]),
        answer(431, None, &[]),
    ] {
        let what = format!("{response:?}");
        let server = GoServer::accepting(Acceptance::Silent).await;
        let configuration = server.configuration();
        let node = configuration.node(1).unwrap();

        let call = node.rpc(&WRITE_RPC, write("v")).send();
        let mut peer = server.accept().await;
        peer.receive().await;
        let _rest = peer.end_with(response);

        let error = within(&what, call).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{what}: {error}");
        assert!(!error.is_ambiguous(), "{what}: {error}");
    }
}

/// Idempotent requests are resent in their original order, ahead of later requests.
#[tokio::test]
async fn idempotent_requests_are_resent_in_order() {
    let server = GoServer::accepting(Acceptance::Silent).await;
    let configuration = server.configuration();
    let node = configuration.node(1).unwrap();
    let call = |number| {
        let safe = node.rpc(&crate::common::SAFE, crate::common::number(number)).wait_for_ready(true);
        safe.timeout(Duration::from_secs(20)).send()
    };

    let mut calls = vec![call(1), call(2)];
    let mut peer = server.accept().await;
    let sent = [peer.receive().await, peer.receive().await];
    let _rest = peer.end_with(answer(200, Some(Code::Unavailable), &[]));

    calls.push(call(3));
    let mut peer = server.accept().await;
    peer.answer_probe().await;
    let again = [peer.receive().await, peer.receive().await, peer.receive().await];
    for (again, sent) in again.iter().zip(sent) {
        assert!(again.timeout().unwrap() < sent.timeout().unwrap());
        assert_eq!(*again, gorums_core::wire::Envelope { entry: again.entry.clone(), ..sent });
    }

    for request in &again {
        let id = request.message_seq_no;
        let payload = request.payload.clone();
        let reply = gorums_core::wire::Envelope {
            message_seq_no: id,
            method: crate::common::SAFE.name().into(),
            payload,
            ..Default::default()
        };
        peer.send(&prost::Message::encode_to_vec(&reply)).await;
    }
    for (number, call) in (1..).zip(calls) {
        assert_eq!(within("a reply", call).await.unwrap().number, number);
    }
}

/// The client sends no requests to our server until the server has accepted the stream, even if the server
/// answered a ping much earlier.
#[tokio::test]
async fn our_server_rejects_stream_before_any_request_is_sent() {
    let hook = |_| async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        Err(Status::unauthenticated("not you"))
    };
    let server = Server::builder().on_connect(hook).add_service(crate::common::Test::new(1));
    let server = server.bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr();
    let handle = server.handle();
    let serving = spawn(server.serve());
    let configuration =
        gorums_core::Configuration::builder().nodes([address.to_string()]).connect_lazy().unwrap();
    let node = configuration.node(1).unwrap();

    let call = node.rpc(&ECHO, text("x")).send();
    let error = within("refused", call).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
    assert!(!error.is_ambiguous(), "{error}");
    assert!(format!("{error:#}").contains("not you"), "{error}");
    assert_eq!(node.stats().queue.sent, 0);

    handle.shutdown().await;
    serving.await.unwrap().unwrap();
}

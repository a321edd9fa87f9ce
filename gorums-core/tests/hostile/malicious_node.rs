//! Calls to a malicious node fail with the appropriate error, while calls to other nodes continue to work.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use gorums_core::wire::{Envelope, RpcStatus};
use gorums_core::{BoxedIo, Code, Configuration, NodeErrorKind, Server};
use test_support::soak::{length, report, resident_bytes};
use test_support::{MS, SECOND};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::{COUNT, ECHO, OnConfiguration, OnNode, SAFE, Test, number, text, within};
use crate::node::{Conversation, Mallory};
use crate::peer::{ECHO as ECHO_NAME, HIGH_BIT, framed, message, request};
use crate::stopwatch::{Stopwatch, alone};

/// A configuration in which node 1 is healthy and node 2 is malicious.
struct TwoNodes {
    configuration: Configuration,
    mallory: Mallory,
    serving: tokio::task::JoinHandle<()>,
    /// Some tests measure the memory of the whole process, so no other test may run at the same time.
    _alone: Stopwatch,
}

impl TwoNodes {
    async fn start(callbacks: Option<Test>) -> Self {
        let guard = alone().await;
        let server = Server::builder().add_service(Test::new(1)).bind("127.0.0.1:0").await.unwrap();
        let mallory = Mallory::listen().await;

        let mut builder = Configuration::builder()
            .node(1, server.local_addr().to_string())
            .node(2, mallory.address())
            .drain_timeout(10 * MS);
        if let Some(service) = callbacks {
            builder = builder.serve_callbacks(service);
        }

        let serving = tokio::spawn(async { server.serve().await.unwrap() });
        Self { configuration: builder.connect_lazy().unwrap(), mallory, serving, _alone: guard }
    }

    /// Calls the malicious node. Returns that node's end of the stream, the request it received, and the
    /// pending call.
    async fn call_mallory(&self) -> (Conversation, Envelope, gorums_core::RpcFuture<crate::common::Text>) {
        let call = self.configuration.node(2).unwrap().rpc(&ECHO, text("x")).wait_for_ready(true);
        let call = call.timeout(20 * SECOND).send();
        let mut conversation = self.mallory.accept().await;

        // Skip any requests that earlier calls left in the queue.
        let mut request = conversation.next().await.unwrap();
        while request.method != ECHO_NAME {
            request = conversation.next().await.unwrap();
        }
        (conversation, request, call)
    }

    /// Asserts that the healthy node still answers, both directly and in a quorum call.
    async fn assert_healthy_node_answers(&self) {
        let node = self.configuration.node(1).unwrap();
        within("a healthy call", node.rpc(&ECHO, text("x"))).await.unwrap();
        assert_eq!(node.stats().connections, 1, "the healthy node was disturbed");
        within("a quorum call", self.configuration.quorum_call(&SAFE, text("x")).first()).await.unwrap();
    }

    async fn end(self) {
        within("close", self.configuration.close()).await;
        assert_eq!(self.configuration.pending(), 0);
        self.serving.abort();
    }
}

fn reply(request: &Envelope) -> Envelope {
    Envelope { entry: vec![], ..request.clone() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn unreadable_reply_ends_stream_and_client_reconnects() {
    for (what, bytes) in [
        ("4 GiB", Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff])),
        ("too long, with no readable id", [&[0, 0, 0x40, 0, 1][..], &[0xff; 64]].concat().into()),
        ("compressed", Bytes::from_static(&[1, 0, 0, 0, 1, 0])),
        ("invalid protobuf", framed(&[0x0a, 1, 0])),
        ("a method that is not UTF-8", framed(&[8, 1, 0x12, 1, 0xff])),
    ] {
        let nodes = TwoNodes::start(None).await;
        let (mut conversation, _, call) = nodes.call_mallory().await;

        conversation.send(bytes).await;
        let error = within("the call", call).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::ConnectionLost), "{what}: {error}");

        conversation.closed().await;
        nodes.assert_healthy_node_answers().await;

        // The client reconnects, and the next call can succeed.
        let (mut conversation, request, call) = nodes.call_mallory().await;
        conversation.send(message(&reply(&request))).await;
        within("the call", call).await.unwrap();
        nodes.end().await;
    }
}

/// Only the first reply to a call counts, and only if it comes from a node that was called.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn unsolicited_replies_are_counted_and_dropped() {
    let nodes = TwoNodes::start(None).await;
    let (mut conversation, request, call) = nodes.call_mallory().await;
    let node = nodes.configuration.node(2).unwrap();
    let healthy = nodes.configuration.node(1).unwrap().rpc(&ECHO, text("sleep:300")).send();

    let mut batch = BytesMut::new();
    let mut forged = 0;
    for generation in 1..1_000_u64 {
        for slot in 0..4 {
            let id = generation << 20 | slot;
            if id != request.message_seq_no {
                let forgery = crate::peer::request(id, ECHO_NAME, "forged");
                batch.extend_from_slice(&message(&forgery));
                forged += 1;
            }
        }
    }
    for _ in 0..3 {
        batch.extend_from_slice(&message(&reply(&request)));
    }

    assert!(conversation.send(batch.freeze()).await);
    assert_eq!(within("the call", call).await.unwrap().text, "x");
    let late = || node.stats().late_replies;
    crate::common::soon("late replies", 10 * SECOND, || late() == forged + 2).await;

    assert_eq!(
        within("the healthy call", healthy).await.unwrap().text,
        "sleep:300",
        "the malicious node must not be able to answer this call"
    );

    nodes.assert_healthy_node_answers().await;
    nodes.end().await;
}

/// A malformed reply fails its own call without affecting any others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn malformed_reply_fails_only_its_own_call() {
    let nodes = TwoNodes::start(None).await;
    let (mut conversation, first, call) = nodes.call_mallory().await;

    conversation
        .send(message(&Envelope { payload: Bytes::from_static(&[0x0a, 0x7f]), ..reply(&first) }))
        .await;
    let error = within("the call", call).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Decode), "{error}");

    let node = nodes.configuration.node(2).unwrap();
    for (code, expected) in [(-1, Code::Unknown), (99, Code::Unknown), (13, Code::Internal)] {
        let call = node.rpc(&ECHO, text("x")).send();
        let request = conversation.next().await.unwrap();
        let status =
            RpcStatus { code, message: vec![0xff; 1 << 20].into(), details: vec![Bytes::new(); 1_000] };
        conversation.send(message(&Envelope { status: Some(status), ..reply(&request) })).await;
        let error = within("the call", call).await.unwrap_err();
        assert_eq!(error.status().map(gorums_core::Status::code), Some(expected), "{code}");
        assert!(error.to_string().len() > 1);
    }

    // For a unary call, an end-of-stream status counts as an empty reply.
    let call = node.rpc(&ECHO, text("x")).send();
    let request = conversation.next().await.unwrap();
    conversation.send(message(&Envelope { status: Some(RpcStatus::default()), ..reply(&request) })).await;
    assert_eq!(within("the call", call).await.unwrap(), text(""));

    nodes.assert_healthy_node_answers().await;
    nodes.end().await;
}

/// A node may never end a streaming call, so the call's mailbox has to be bounded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn endless_streaming_replies_use_bounded_memory() {
    let nodes = TwoNodes::start(None).await;
    let (mut conversation, first, call) = nodes.call_mallory().await;
    conversation.send(message(&reply(&first))).await;
    within("the call", call).await.unwrap();

    let before = resident_bytes();
    let mut replies = nodes.configuration.streaming_call(&COUNT, number(1)).no_timeout().send();
    let streaming_request = conversation.next().await.unwrap();
    let batch: BytesMut = (0..100).flat_map(|_| message(&reply(&streaming_request))).collect();
    for _ in 0..length(2_000, 20_000) {
        assert!(conversation.send(batch.clone().freeze()).await);
    }

    // The client's rejection of this request shows that it has received all the replies. If the caller
    // started consuming them any earlier, it might keep up, and the mailbox would not overflow.
    conversation.send(message(&request(HIGH_BIT, "test.Test.Unknown", "x"))).await;
    while conversation.next().await.unwrap().message_seq_no != HIGH_BIT {}

    if let (Some(before), Some(now)) = (before, resident_bytes()) {
        let kept = now.saturating_sub(before);
        report("endless replies", &format!("{} KiB kept", kept >> 10));
        assert!(kept < 32 << 20, "{kept} bytes");
    }

    let mut overrun = false;
    while let Some(reply) = within("a reply", replies.next()).await {
        overrun |= matches!(reply.result, Err(error) if matches!(error.kind(), NodeErrorKind::Overrun));
    }
    assert!(overrun, "the unread replies should have overrun the mailbox");

    nodes.assert_healthy_node_answers().await;
    nodes.end().await;
}

/// The client answers callbacks to the methods that it serves, and rejects all others. If the node does not
/// read the replies, the client buffers only a bounded number of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn callbacks_to_unknown_methods_are_rejected() {
    for offers in [None, Some(Test::new(3))] {
        let seen = offers.clone().map(|test| test.seen);
        let nodes = TwoNodes::start(offers).await;
        let (mut conversation, first, call) = nodes.call_mallory().await;
        conversation.send(message(&reply(&first))).await;
        within("the call", call).await.unwrap();

        for id in [HIGH_BIT, HIGH_BIT | 1, u64::MAX] {
            conversation.send(message(&request(id, "test.Test.Unknown", "x"))).await;
            let rejection = conversation.next().await.unwrap();
            assert_eq!(rejection.message_seq_no, id);
            assert_eq!(rejection.status.unwrap().to_status().code(), Code::Unimplemented);
        }

        conversation.send(message(&request(HIGH_BIT, ECHO_NAME, "called back"))).await;
        let answer = conversation.next().await.unwrap();
        assert_eq!(
            answer.status.is_none(),
            seen.is_some(),
            "the callback succeeds only if the client serves it"
        );

        let cancel = Envelope { method: gorums_core::wire::CANCEL.into(), ..request(HIGH_BIT | 5, "", "") };
        conversation.send(message(&cancel)).await;
        if let Some(seen) = seen {
            assert_eq!(*seen.texts.lock().unwrap(), ["called back"]);
        }

        nodes.assert_healthy_node_answers().await;
        nodes.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: floods a node"]
async fn callback_flood_uses_bounded_memory() {
    let nodes = TwoNodes::start(None).await;
    let (mut conversation, first, call) = nodes.call_mallory().await;
    conversation.send(message(&reply(&first))).await;
    within("the call", call).await.unwrap();

    let before = resident_bytes();
    let batch: BytesMut =
        (0..1_000).flat_map(|id| message(&request(HIGH_BIT | id, "test.Test.Unknown", "x"))).collect();
    for _ in 0..length(300, 3_000) {
        assert!(conversation.send(batch.clone().freeze()).await);
    }

    if let (Some(before), Some(now)) = (before, resident_bytes()) {
        let kept = now.saturating_sub(before);
        report("a flood of callbacks", &format!("{} KiB kept", kept >> 10));
        assert!(kept < 64 << 20, "{kept} bytes");
    }

    nodes.assert_healthy_node_answers().await;
    nodes.end().await;
}

/// A node that speaks another protocol or hangs up immediately counts as down, and is redialled with backoff.
#[tokio::test(start_paused = true)]
#[ignore = "slow: floods a node"]
async fn non_gorums_server_counts_as_down_and_is_redialled_with_backoff() {
    let _alone = alone().await;
    let responses: [&[u8]; 5] = [
        b"",
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        &[0xff; 64],
        // A `SETTINGS` frame, after which the connection closes.
        &[0, 0, 0, 4, 0, 0, 0, 0, 0],
        // A `GOAWAY` frame.
        &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 11],
    ];

    for response in responses {
        let dials = Arc::new(AtomicUsize::new(0));
        let dialled = dials.clone();
        let connector = move |_: Arc<str>| -> BoxFuture<'static, std::io::Result<BoxedIo>> {
            dialled.fetch_add(1, Relaxed);
            let (client, mut server) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                let _ = server.write_all(response).await;
                let mut greeting = [0; 24];
                let _ = server.read_exact(&mut greeting).await;
            });
            Box::pin(async { Ok(Box::new(client) as BoxedIo) })
        };

        let configuration =
            Configuration::builder().nodes(["mallory:1"]).connector(connector).connect_lazy().unwrap();
        configuration.wait_connected().await.unwrap_err();

        tokio::time::sleep(60 * SECOND).await;
        let dials = dials.load(Relaxed);
        assert!((5..200).contains(&dials), "{dials} dials in a minute, for {response:?}");

        let error = configuration.nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
        assert!(matches!(error.kind(), NodeErrorKind::Unavailable), "{error}");
        configuration.close().await;
    }
}

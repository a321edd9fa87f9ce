//! Slow and hung consumers of gRPC streams do not disturb the node stream, whether or not they share its
//! connection.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums_core::wire::{Envelope, NODE_STREAM};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Streaming};

use crate::common::{Text, spawn, text};
use crate::grpc::echo::{chat, count, unary};
use crate::grpc::fixture::Fixture;

const UNARY: &str = "/test.Echo/Unary";
const CHAT: &str = "/test.Echo/Chat";

/// A node stream that runs on a tonic client's channel.
struct NodeStream {
    sender: mpsc::Sender<Envelope>,
    replies: Streaming<Envelope>,
    next: u64,
}

impl NodeStream {
    async fn open(channel: &Channel) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        let requests =
            stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver)));
        let replies = chat(channel.clone(), NODE_STREAM, Request::new(requests.boxed())).await.unwrap();
        Self { sender, replies, next: 1 }
    }

    /// Makes a call and checks that it completes promptly, however long `content` is.
    async fn call(&mut self, content: &str) {
        let payload = Text { text: content.into(), number: 0 }.encode_to_vec();
        let method = "test.Test.Echo".into();
        let request =
            Envelope { message_seq_no: self.next, method, payload: payload.into(), ..Envelope::default() };
        self.sender.send(request).await.unwrap();

        let reply = timeout(Duration::from_secs(1), self.replies.message())
            .await
            .expect("the node stream is blocked");
        assert_eq!(reply.unwrap().unwrap().message_seq_no, self.next);
        self.next += 1;
    }
}

/// Sets large flow control windows, which a client needs if it reads some streams more slowly than others.
fn wide(endpoint: Endpoint) -> Endpoint {
    endpoint.initial_stream_window_size(1 << 20).initial_connection_window_size(64 << 20)
}

/// The service streams replies endlessly, but the client never reads them.
#[tokio::test(start_paused = true)]
async fn client_that_never_reads_does_not_block_other_calls() {
    let fixture = Fixture::new(|builder| builder);
    let alone = fixture.channel();
    let shared = fixture.channel_with(wide);
    let mut node = NodeStream::open(&shared).await;
    let endless = || Text { text: "x".repeat(64 << 10), number: u64::MAX };

    let disturb = async {
        let mut unread = Vec::new();
        for channel in [&alone, &shared] {
            for _ in 0..8 {
                unread.push(count(channel.clone(), endless()).await.unwrap());
            }
        }

        // Wait until the handlers stall. The flow control windows and the server's send buffers limit how
        // much each one can send.
        let mut before = 0;
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let sent = fixture.seen.sent.load(std::sync::atomic::Ordering::SeqCst);
            if sent == before {
                break;
            }
            before = sent;
        }
        let bytes = before * (64 << 10);
        assert!(bytes < unread.len() * (8 << 20), "{bytes} bytes for {} streams", unread.len());

        for size in [1, 100, 1 << 20] {
            node.call(&"y".repeat(size)).await;
        }
        assert_eq!(unary(shared.clone(), UNARY, text("x")).await.unwrap(), text("x"));
    };
    fixture.undisturbed(disturb).await;

    drop((node, alone, shared));
    fixture.finish().await;
}

/// The client streams requests endlessly, but the handlers never read them. The node stream on the same
/// connection must still make progress, even though the unread data exceeds the window of a connection that
/// carries only node streams.
#[tokio::test(start_paused = true)]
async fn handlers_that_never_read_do_not_block_the_node_stream() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel_with(wide);
    let mut node = NodeStream::open(&channel).await;

    let disturb = async {
        let mut unread = Vec::new();
        for _ in 0..8 {
            let large = Text { text: "x".repeat(1 << 20), number: 0 };
            let requests = stream::iter([text("one"), text("hang")]).chain(stream::repeat(large));
            let mut replies = chat(channel.clone(), CHAT, Request::new(requests)).await.unwrap();
            assert_eq!(replies.message().await.unwrap().unwrap(), text("one"));
            unread.push(replies);
        }

        // Let every stream send until its window is full.
        tokio::time::sleep(Duration::from_secs(1)).await;
        for size in [1, 100, 1 << 20] {
            node.call(&"y".repeat(size)).await;
        }
    };
    fixture.undisturbed(disturb).await;

    drop((node, channel));
    fixture.finish().await;
}

/// Calls that exceed a connection's stream limit wait at the client. Each connection has its own limit.
#[tokio::test(start_paused = true)]
async fn calls_over_the_stream_limit_wait_at_the_client() {
    let fixture = Fixture::new(|builder| builder.max_streams(2));
    let channel = fixture.channel();
    let hang = || unary(channel.clone(), UNARY, text("hang"));

    let calls = async {
        let three = futures_util::future::join3(hang(), hang(), hang());
        timeout(Duration::from_secs(1), three).await.unwrap_err();
    };
    let checks = async {
        for _ in 0..90 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert!(fixture.server.stats().grpc_calls <= 2);
        }
        assert_eq!(fixture.server.stats().grpc_calls, 2);
    };
    fixture.undisturbed(futures_util::future::join(calls, checks)).await;

    assert_eq!(
        unary(channel.clone(), "/no.Service/There", text("x")).await.unwrap_err().code(),
        Code::Unimplemented
    );

    drop(channel);
    fixture.finish().await;
}

#[tokio::test(start_paused = true)]
async fn connection_allows_a_thousand_concurrent_calls_by_default() {
    let fixture = Fixture::new(|builder| builder);
    let channel = fixture.channel();

    let calls = (0..1000).map(|_| unary(channel.clone(), UNARY, text("hang")));
    let hanging = spawn(futures_util::future::join_all(calls));
    fixture.eventually("all calls run", |stats, _| stats.grpc_calls == 1000).await;
    assert_eq!(unary(channel.clone(), UNARY, text("x")).await.unwrap(), text("x"));

    hanging.abort();
    drop(channel);
    fixture.finish().await;
}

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
use crate::grpc::scene::Scene;

const UNARY: &str = "/test.Echo/Unary";
const CHAT: &str = "/test.Echo/Chat";

/// A node stream that runs on a tonic client's channel.
struct NodeStream {
    say: mpsc::Sender<Envelope>,
    replies: Streaming<Envelope>,
    next: u64,
}

impl NodeStream {
    async fn open(channel: &Channel) -> Self {
        let (say, said) = mpsc::channel(1);
        let said = stream::unfold(said, async |mut said| Some((said.recv().await?, said)));
        let replies = chat(channel.clone(), NODE_STREAM, Request::new(said.boxed())).await.unwrap();
        Self { say, replies, next: 1 }
    }

    /// Makes a call and checks that it completes promptly, however long `content` is.
    async fn call(&mut self, said: &str) {
        let payload = Text { text: said.into(), number: 0 }.encode_to_vec();
        let method = "test.Test.Echo".into();
        let request =
            Envelope { message_seq_no: self.next, method, payload: payload.into(), ..Envelope::default() };
        self.say.send(request).await.unwrap();
        let reply = timeout(Duration::from_secs(1), self.replies.message()).await.expect("disturbed");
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
async fn a_client_that_never_reads() {
    let scene = Scene::new(|builder| builder);
    let (alone, shared) = (scene.channel(), scene.channel_with(wide));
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
            let sent = scene.seen.sent.load(std::sync::atomic::Ordering::SeqCst);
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
    scene.undisturbed(disturb).await;

    drop((node, alone, shared));
    scene.finish().await;
}

/// The client streams requests endlessly, but the handlers never read them. The node stream on the same
/// connection must still make progress, even though the unread data exceeds the window of a connection that
/// carries only node streams.
#[tokio::test(start_paused = true)]
async fn handlers_that_never_read() {
    let scene = Scene::new(|builder| builder);
    let channel = scene.channel_with(wide);
    let mut node = NodeStream::open(&channel).await;

    let disturb = async {
        let mut unread = Vec::new();
        for _ in 0..8 {
            let large = Text { text: "x".repeat(1 << 20), number: 0 };
            let said = stream::iter([text("one"), text("hang")]).chain(stream::repeat(large));
            let mut replies = chat(channel.clone(), CHAT, Request::new(said)).await.unwrap();
            assert_eq!(replies.message().await.unwrap().unwrap(), text("one"));
            unread.push(replies);
        }

        // Let every stream send until its window is full.
        tokio::time::sleep(Duration::from_secs(1)).await;
        for size in [1, 100, 1 << 20] {
            node.call(&"y".repeat(size)).await;
        }
    };
    scene.undisturbed(disturb).await;

    drop((node, channel));
    scene.finish().await;
}

/// Calls that exceed a connection's stream limit wait at the client. Each connection has its own limit.
#[tokio::test(start_paused = true)]
async fn more_calls_than_streams() {
    let scene = Scene::new(|builder| builder.max_streams(2));
    let channel = scene.channel();
    let hang = || unary(channel.clone(), UNARY, text("hang"));

    let calls = async {
        let three = futures_util::future::join3(hang(), hang(), hang());
        timeout(Duration::from_secs(1), three).await.unwrap_err();
    };
    let looks = async {
        for _ in 0..90 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert!(scene.server.stats().grpc_calls <= 2);
        }
        assert_eq!(scene.server.stats().grpc_calls, 2);
    };
    scene.undisturbed(futures_util::future::join(calls, looks)).await;

    assert_eq!(
        unary(channel.clone(), "/no.Service/There", text("x")).await.unwrap_err().code(),
        Code::Unimplemented
    );

    drop(channel);
    scene.finish().await;
}

#[tokio::test(start_paused = true)]
async fn by_default_a_connection_has_room_for_a_thousand_calls() {
    let scene = Scene::new(|builder| builder);
    let channel = scene.channel();

    let calls = (0..1000).map(|_| unary(channel.clone(), UNARY, text("hang")));
    let hanging = spawn(futures_util::future::join_all(calls));
    scene.eventually("all calls run", |stats, _| stats.grpc_calls == 1000).await;
    assert_eq!(unary(channel.clone(), UNARY, text("x")).await.unwrap(), text("x"));

    hanging.abort();
    drop(channel);
    scene.finish().await;
}

//! Tests what a staged call sends to its nodes, and what it records about them when it ends.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use prost::Message;
use tokio::time::{Instant, advance};

use crate::call::stage::Stage;
use crate::call::tests::{ASK, hand_over};
use crate::codec::Encoding;
use crate::codec::payload::Payload;
use crate::configuration::{Configuration, QuorumTarget};
use crate::link::calls::entry::Incoming;
use crate::link::node::Node;
use crate::link::queue::{Body, Queue};
use crate::method::Method;
use crate::wire;

const MS: Duration = Duration::from_millis(1);

fn call(nodes: &Configuration) -> crate::call::QuorumFuture<String, String> {
    QuorumTarget::quorum_call(nodes, &ASK, "ask".to_owned())
        .staged(Stage::balanced_after(10 * MS).in_order())
        .first()
}

#[tokio::test(start_paused = true)]
async fn dropped_call_cancels_only_on_nodes_that_were_asked() {
    let nodes = Node::detached(3);
    let streams: Vec<_> = nodes.iter().map(|node| node.channel().open_stream()).collect();
    for stream in &streams {
        stream.set_supports_cancel(true);
    }

    let mut call = Box::pin(call(&nodes));
    assert!(call.as_mut().now_or_never().is_none());
    assert_eq!(hand_over(&nodes).1, [1]);
    drop(call);

    let was_cancelled: Vec<_> = streams.iter().map(|stream| stream.len() > 0).collect();
    assert_eq!(was_cancelled, [true, false, false]);
    assert_eq!(nodes.pending(), 0);
}

#[tokio::test(start_paused = true)]
async fn late_reply_latency_is_measured_from_when_node_was_asked() {
    let nodes = Node::detached(2);
    let start = Instant::now();

    let mut call = Box::pin(call(&nodes));
    assert!(call.as_mut().now_or_never().is_none());
    advance(10 * MS).await;
    assert!(call.as_mut().now_or_never().is_none());
    let (id, recipients) = hand_over(&nodes);
    assert_eq!(recipients, [1, 2]);

    advance(5 * MS).await;
    drop(call);

    let asked_after = |node: &Node| {
        let reply = Incoming::Reply(Payload::default());
        let late = nodes.pool().pending().deliver(id, node.channel().ordinal(), || reply, Instant::now());
        late.unwrap_err().request_start.unwrap().at - start
    };
    let delays: Vec<_> = nodes.iter().map(asked_after).collect();
    assert_eq!(delays, [Duration::ZERO, 10 * MS]);

    let latencies: Vec<_> = nodes.iter().map(|node| node.latency().unwrap()).collect();
    assert_eq!(latencies, [15 * MS, 5 * MS], "each latency is the time spent waiting for the node");
}

static ENCODED: AtomicUsize = AtomicUsize::new(0);

/// A method that counts how often its request is encoded.
const COUNTED: Method<String, String> = {
    let mut method = ASK;
    let encode = |message: &String, buf: &mut BytesMut| {
        ENCODED.fetch_add(1, SeqCst);
        let _ = message.encode(buf);
    };
    method.request.encoding = Encoding::Measured { len: String::encoded_len, encode };
    method
};

#[tokio::test(start_paused = true)]
async fn request_is_encoded_once_and_carries_remaining_timeout() {
    let nodes = Node::detached(2);
    let call = QuorumTarget::quorum_call(&nodes, &COUNTED, "ask".to_owned()).timeout(1_000 * MS);
    let mut call = Box::pin(call.staged(Stage::balanced_after(10 * MS).in_order()).first());

    assert!(call.as_mut().now_or_never().is_none());
    advance(10 * MS).await;
    assert!(call.as_mut().now_or_never().is_none());

    for (node, left) in nodes.iter().zip([1_000, 990]) {
        let request = node.channel().with_queue(Queue::pop).unwrap();
        let Body::Short(message) = request.body else {
            panic!("expected an encoded request for a remote node")
        };
        let envelope = wire::Envelope::from_message(message.freeze().slice(wire::PREFIX..)).unwrap();
        assert_eq!(envelope.timeout(), Some(left * MS));
        assert_eq!(envelope.payload, "ask".to_owned().encode_to_vec());
        assert_eq!(envelope.method_name(), "test.Ask");
    }
    assert_eq!(ENCODED.load(SeqCst), 1);
}

//! Tests for I6: a caller checks its mailbox before it checks the clock.
//!
//! Based on Go Gorums' `TestRouterDeliverPendingPrefersDeliveryWhenCanceledAndReplyChanReady`. The clock is
//! paused, so a reply reliably arrives after the deadline but before the caller polls.

use std::time::Duration;

use futures_util::FutureExt;
use prost::Message;
use tokio::time::{Instant, advance};

use crate::codec::payload::Payload;
use crate::configuration::{Configuration, NodeTarget, QuorumTarget};
use crate::error::{NodeErrorKind, QuorumErrorKind};
use crate::id::MessageId;
use crate::link::calls::entry::Incoming;
use crate::link::ids::Epoch;
use crate::link::node::Node;
use crate::link::queue::Queue;
use crate::method::{CallType, Method};

pub(super) const ASK: Method<String, String> = Method::prost("test.Ask", CallType::QuorumCall);
const WATCH: Method<String, String> = Method::prost("test.Watch", CallType::StreamingQuorumCall);

const SECOND: Duration = Duration::from_secs(1);

/// Pops each node's queued request and marks it as sent. Returns the call's id and the ids of the nodes that
/// had a request queued.
pub(super) fn hand_over(nodes: &Configuration) -> (MessageId, Vec<u32>) {
    let mut ids = Vec::new();
    let mut asked = Vec::new();
    for node in nodes {
        let Some(request) = node.channel().with_queue(Queue::pop) else { continue };
        assert!(nodes.pool().pending().mark_sent(request.id, node.channel().ordinal(), Epoch(1)));
        ids.push(request.id);
        asked.push(node.id().get());
    }

    assert!(ids.iter().all(|id| *id == ids[0]));
    (ids[0], asked)
}

fn deliver(node: &Node, id: MessageId, reply: &str) {
    let reply = Incoming::Reply(Payload::Encoded(reply.to_owned().encode_to_vec().into()));
    let pending = node.channel().pool().pending();
    assert!(pending.deliver(id, node.channel().ordinal(), || reply, Instant::now()).is_ok());
}

#[tokio::test(start_paused = true)]
async fn rpc_accepts_reply_delivered_after_deadline() {
    let nodes = Node::detached(1);
    for is_polled_first in [false, true] {
        let call = NodeTarget::rpc(&nodes.nodes()[0], &ASK, String::new()).timeout(SECOND).send();
        let mut call = Box::pin(call);
        let (id, _) = hand_over(&nodes);
        if is_polled_first {
            assert!(call.as_mut().now_or_never().is_none());
        }

        advance(2 * SECOND).await;
        deliver(&nodes.nodes()[0], id, "late");
        assert_eq!(call.now_or_never().unwrap().unwrap(), "late");
    }

    // Without a reply, the call times out.
    let call = NodeTarget::rpc(&nodes.nodes()[0], &ASK, String::new()).timeout(SECOND).send();
    hand_over(&nodes);
    advance(2 * SECOND).await;

    let error = call.now_or_never().unwrap().unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
    assert_eq!(nodes.pending(), 0);
}

#[tokio::test(start_paused = true)]
async fn quorum_call_counts_replies_delivered_after_deadline() {
    let nodes = Node::detached(3);
    for replies in [1, 2] {
        let call = QuorumTarget::quorum_call(&nodes, &ASK, String::new()).timeout(SECOND).majority();
        let mut call = Box::pin(call);
        assert!(call.as_mut().now_or_never().is_none());
        let (id, _) = hand_over(&nodes);

        advance(2 * SECOND).await;
        nodes.iter().take(replies).for_each(|node| deliver(node, id, "late"));

        match call.now_or_never().unwrap() {
            Ok(reply) => {
                assert_eq!(replies, 2);
                assert_eq!(reply, "late");
            }
            Err(error) => {
                assert_eq!(replies, 1, "{error}");
                assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");
                assert_eq!(error.replies(), 1, "{error}");
            }
        }
    }

    assert_eq!(nodes.pending(), 0);
}

/// Simulates a million calls in flight, which fill the call table.
#[tokio::test(start_paused = true)]
async fn full_call_table_fails_call_on_every_node() {
    let nodes = Node::detached(3);
    nodes.pool().pending().mark_all_slots_used();
    let call = || QuorumTarget::quorum_call(&nodes, &ASK, String::new());

    let error = call().majority().now_or_never().unwrap().unwrap_err();
    assert_eq!(error.nodes().len(), 3, "{error}");
    assert!(error.nodes().iter().all(|error| matches!(error.kind(), NodeErrorKind::QueueFull)), "{error}");

    let answered = call().map_reply(|_, node| Ok(node.id().to_string())).majority();
    assert_eq!(answered.now_or_never().unwrap().unwrap(), "1", "interceptors see the errors");
}

#[tokio::test(start_paused = true)]
async fn streaming_call_yields_delivered_replies_before_deadline_error() {
    let nodes = Node::detached(1);
    let mut call = QuorumTarget::streaming_call(&nodes, &WATCH, String::new()).timeout(SECOND).send();
    let (id, _) = hand_over(&nodes);

    advance(2 * SECOND).await;
    deliver(&nodes.nodes()[0], id, "one");
    deliver(&nodes.nodes()[0], id, "two");

    for expected in ["one", "two"] {
        let reply = call.next().now_or_never().unwrap().unwrap();
        assert_eq!(reply.result.unwrap(), expected);
    }

    let error = call.next().now_or_never().unwrap().unwrap().result.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
    assert!(call.next().now_or_never().unwrap().is_none());
    assert_eq!(nodes.pending(), 0);
}

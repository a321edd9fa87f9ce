//! The streaming quorum call: each node may reply any number of times.

use std::fmt::Debug;

use crate::call::correctable::Correctable;
use crate::call::description::Description;
use crate::call::intercept::{ReplyInterceptorFn, call_interceptors};
use crate::call::replies::Replies;
use crate::call::start::Start;
use crate::error::NodeError;
use crate::link::calls::entry::MailboxOverflow;
use crate::link::calls::options::common_options;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::method::Method;

/// A call to all nodes in a configuration, where each node may reply any number of times.
///
/// ```
/// # trait Register { fn follow(&self, _: ()) -> gorums::StreamingCall<(), u64>; }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::NodeError> {
/// let mut updates = nodes.follow(()).no_timeout().send();
/// while let Some(update) = updates.next().await {
///     println!("node {} now has {}", update.node, update.result?);
/// }
/// # Ok(()) }
/// ```
///
/// A Go node cannot signal the end of its replies, so the call waits for it until the deadline.
#[must_use = "a call does nothing until `send()` or `correctable()` is called"]
pub struct StreamingCall<Req: 'static, Resp: 'static> {
    description: Description<Req, Resp>,
}

impl<Req, Resp> StreamingCall<Req, Resp> {
    pub(crate) fn new(targets: Targets, method: &'static Method<Req, Resp>, request: Req) -> Self {
        Self { description: Description::new(targets, method, request) }
    }

    fn configure_call(mut self, change: impl FnOnce(&mut Description<Req, Resp>)) -> Self {
        change(&mut self.description);
        self
    }

    common_options!();
    call_interceptors!();

    /// Lets the nodes send without waiting for the caller. Sets how many unread replies are kept, and what
    /// happens beyond that limit.
    ///
    /// By default, a handler waits when it is 4 to 16 MiB ahead of the caller. On nodes without this flow
    /// control, such as Go nodes, the call fails with an [overrun](crate::NodeErrorKind::Overrun) at 16 MiB
    /// of unread replies.
    pub fn mailbox(self, replies: usize, overflow: MailboxOverflow) -> Self {
        self.configure_call(|description| description.setup.options.mailbox = Some((replies, overflow)))
    }

    /// Sends the request now. Read the replies as a stream, or use a terminal such as `majority()`, which
    /// counts the first reply from each node.
    pub fn send(mut self) -> Replies<Resp> {
        self.description.with_eager_send().start(Start::Streaming)
    }

    /// Sends the request now, and returns a result that improves with each reply, up to `level` replies. If
    /// you read too slowly, only the newest reply from each node is kept.
    pub fn correctable(self, level: usize) -> Correctable<Resp> {
        self.send().correctable(level)
    }
}

impl_debug! { StreamingCall<Req: Debug, Resp>, |call| description = call.description }

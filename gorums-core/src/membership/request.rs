//! The kinds of calls that [`Members::call`](super::Members::call) takes, and what it needs from each.

use std::error::Error;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use crate::call::{Each, QuorumCall, QuorumUpload, Replies, Run, WouldDecide};
use crate::configuration::Configuration;
use crate::quorum::function::NodeReply;

/// A closure that makes a call on the nodes that it gets: a [`QuorumCall`], a [`QuorumUpload`] or an [`Each`].
///
/// It is implemented for all such closures. `Req` is `()` for the last two.
pub trait MakeCall<Req, Resp>: FnMut(&Configuration) -> <Self as MakeCall<Req, Resp>>::Call {
    /// The call that the closure returns.
    type Call;
}

impl<F: FnMut(&Configuration) -> C, C: MemberRequest> MakeCall<C::Request, C::Reply> for F {
    type Call = C;
}

/// A call that can be sent to the members of a view. Users cannot name this trait.
pub trait MemberRequest {
    type Request;
    type Reply: 'static;

    /// Sends the call. `timeout` replaces its own, if it is given.
    fn send_within<'a>(self, timeout: Option<Duration>) -> Sent<'a, Self::Reply>
    where
        Self: 'a;
}

/// A call that was sent to some of the members.
pub struct Sent<'a, Resp: 'static> {
    source: Source<'a, Resp>,
    /// Whether the call may start again in a new view.
    pub(super) is_repeatable: bool,
    pub(super) order_key: u8,
}

#[expect(clippy::large_enum_variant, reason = "most calls have replies, and save an allocation")]
enum Source<'a, Resp: 'static> {
    Replies(Replies<Resp>),
    Functions(Box<Run<'a, Resp>>),
}

impl<Req, Resp> MemberRequest for QuorumCall<Req, Resp> {
    type Request = Req;
    type Reply = Resp;

    fn send_within<'a>(self, timeout: Option<Duration>) -> Sent<'a, Resp> {
        let (is_repeatable, order_key) =
            (self.description().setup.method.idempotent, self.description().setup.order_key());
        let call = match timeout {
            Some(timeout) => self.timeout(timeout),
            None => self,
        };
        Sent { source: Source::Replies(call.send()), is_repeatable, order_key }
    }
}

impl<Resp> MemberRequest for QuorumUpload<Resp> {
    type Request = ();
    type Reply = Resp;

    fn send_within<'a>(self, timeout: Option<Duration>) -> Sent<'a, Resp> {
        let order_key = self.description().setup.order_key();
        let call = match timeout {
            Some(timeout) => self.timeout(timeout),
            None => self,
        };
        Sent { source: Source::Replies(call.replies()), is_repeatable: false, order_key }
    }
}

impl<T: 'static, E: Into<Box<dyn Error + Send + Sync>> + 'static> MemberRequest for Each<'_, T, E> {
    type Request = ();
    type Reply = T;

    fn send_within<'a>(self, timeout: Option<Duration>) -> Sent<'a, T>
    where
        Self: 'a,
    {
        let call = match timeout {
            Some(timeout) => self.timeout(timeout),
            None => self,
        };
        let mut run = Box::new(call.into_run());
        run.start(None, &|_, _| None);
        // Any step of a function may be the one that a node refuses, so the function can only start again.
        Sent { order_key: run.order_key(), source: Source::Functions(run), is_repeatable: true }
    }
}

impl<Resp> Sent<'_, Resp> {
    pub(super) fn method(&self) -> &'static str {
        match &self.source {
            Source::Replies(replies) => replies.flight().method,
            Source::Functions(_) => "each",
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match &self.source {
            Source::Replies(replies) => replies.flight().deadline(),
            Source::Functions(run) => run.deadline(),
        }
    }

    /// The result of the next node; `None` after the last. `rule` tells an upload which nodes it can do without.
    pub(super) fn poll_next(
        &mut self,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<NodeReply<Resp>>> {
        match &mut self.source {
            Source::Replies(replies) => replies.poll_next_with_rule(rule, cx),
            Source::Functions(run) => run.poll_next(cx),
        }
    }

    /// Marks the call as a success, so that the other nodes still get it. With `keeps_stragglers`, their results can still be read.
    pub(super) async fn succeed(&mut self, keeps_stragglers: bool) {
        poll_fn(|cx| match &mut self.source {
            Source::Replies(replies) if keeps_stragglers => {
                replies.flight_mut().poll_succeed_with_stragglers(cx)
            }
            Source::Replies(replies) => replies.flight_mut().poll_succeed(cx),
            Source::Functions(run) => {
                run.record_success();
                if keeps_stragglers { Poll::Ready(()) } else { run.poll_room_for_stragglers(cx) }
            }
        })
        .await;
    }
}

//! What a call sends after its start: the [attempts] of later stages and retries, or the chunks of an
//! [upload](crate::call::feed). It runs while the caller waits for replies.

mod attempts;

use std::task::Context;

pub(super) use self::attempts::Attempts;
use crate::call::feed::Feed;
use crate::call::flight::Flight;
use crate::call::stage::WouldDecide;
use crate::error::{Fault, NodeError};
use crate::id::NodeId;
use crate::link::calls::entry::ReplyPoll;
use crate::link::ids::Target;

#[allow(clippy::large_enum_variant, reason = "a call keeps its schedule in a box")]
pub(super) enum Schedule {
    Attempts(Attempts),
    Upload(Feed),
}

impl Schedule {
    /// Returns the next reply, skipping failures that will be retried. If no reply is ready, sends the stages, retries
    /// or chunks that are due.
    #[inline(never)]
    pub(super) fn poll_reply_or_send_due(
        &mut self,
        flight: &mut Flight,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> ReplyPoll {
        loop {
            let look = flight.poll_reply(cx.waker());
            match (&look, &mut *self) {
                (ReplyPoll::Reply(reply), Self::Attempts(attempts)) => {
                    if attempts.retry_if_failed(flight, reply) {
                        continue;
                    }
                }
                (ReplyPoll::Reply(reply), Self::Upload(feed)) => feed.record_answer(flight, reply),
                // There is no need to check for replies again after sending: a request that fails at once wakes the
                // call.
                (ReplyPoll::Wait, schedule) if flight.id().is_some() && !flight.is_past_deadline() => {
                    match schedule {
                        Self::Attempts(attempts) => attempts.poll(flight, cx),
                        Self::Upload(feed) => feed.poll(flight, rule, cx),
                    }
                }
                (ReplyPoll::Wait | ReplyPoll::Done, _) => {}
            }
            return look;
        }
    }

    /// Schedules a retry for an error that the interceptors have returned, if the policy allows it. Returns whether it did.
    #[cold]
    pub(super) fn try_retry(&mut self, flight: &Flight, target: Target, error: &NodeError) -> bool {
        let Self::Attempts(attempts) = self else { return false };
        !error.was_left_out() && attempts.try_retry(flight, target, error)
    }

    /// Lets a staged call ask other nodes instead of the `failed` ones.
    #[cold]
    pub(super) fn replace_failed(&mut self, flight: &Flight, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Self::Attempts(attempts) = self {
            flight.targets.with_ids(|ids| attempts.scheduler.replace_failed(ids, failed, rule));
        }
    }

    /// Returns whether the call goes on after this error. If so, it asks the `hinted` node next, unless it has asked it already.
    #[cold]
    pub(super) fn try_fail_over(
        &mut self,
        flight: &Flight,
        error: &NodeError,
        hinted: Option<NodeId>,
    ) -> bool {
        let Self::Attempts(attempts) = self else { return false };
        if let Some(node) = flight.targets.iter().position(|node| Some(node.id()) == hinted) {
            attempts.scheduler.ask_next(node);
        }
        attempts.should_fail_over(error, hinted.is_some())
    }

    /// The last failure of a node that is waiting for a retry.
    pub(super) fn last_fault(&self, target: Target) -> Option<&Fault> {
        let Self::Attempts(attempts) = self else { return None };
        attempts.scheduler.last_error(target.index()).map(NodeError::fault)
    }
}

#[cfg(test)]
mod tests;

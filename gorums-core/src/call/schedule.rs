//! What a call sends after its start: requests of later [stages](crate::call::stage), [retries](crate::call::retry), or the
//! chunks of an [upload](crate::call::feed). It runs while the caller waits for replies.

use std::task::Context;

use crate::call::feed::Feed;
use crate::call::flight::Flight;
use crate::call::retry::Retries;
use crate::call::stage::{Stages, WouldDecide};
use crate::error::{Fault, NodeError};
use crate::link::calls::entry::ReplyPoll;
use crate::link::ids::Target;

pub(super) enum Schedule {
    Staged(Stages),
    Retried(Retries),
    Upload(Feed),
}

impl Schedule {
    /// Returns the next reply, skipping failures that will be retried. If no reply is ready, sends the stages, retries
    /// or chunks that are due.
    #[cold]
    pub(super) fn poll_reply_or_send_due(
        &mut self,
        flight: &mut Flight,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> ReplyPoll {
        loop {
            let look = flight.poll_reply(cx.waker());
            match (&look, &mut *self) {
                (ReplyPoll::Reply(reply), Self::Retried(retries)) => {
                    if retries.retry_if_failed(flight, reply) {
                        continue;
                    }
                }
                (ReplyPoll::Reply(reply), Self::Upload(feed)) => feed.record_answer(flight, reply),
                // There is no need to check for replies again after sending: a request that fails at once wakes the
                // call.
                (ReplyPoll::Wait, schedule) if flight.id().is_some() && !flight.is_past_deadline() => {
                    match schedule {
                        Self::Staged(stages) => stages.poll(flight, cx),
                        Self::Retried(retries) => retries.poll(flight, cx),
                        Self::Upload(feed) => feed.poll(flight, rule, cx),
                    }
                }
                (ReplyPoll::Reply(_) | ReplyPoll::Wait | ReplyPoll::Done, _) => {}
            }
            return look;
        }
    }

    /// Schedules a retry for an error that the interceptors have returned, if the policy allows it. Returns whether it did.
    #[cold]
    pub(super) fn try_retry(&mut self, flight: &Flight, target: Target, error: &NodeError) -> bool {
        let Self::Retried(retries) = self else { return false };
        !error.was_left_out() && retries.try_retry(flight, target, error)
    }

    /// Lets a staged call ask other nodes instead of the `failed` ones.
    #[cold]
    pub(super) fn replace_failed(&mut self, flight: &Flight, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Self::Staged(stages) = self {
            flight.targets.with_ids(|ids| stages.selection.select_minimal_quorum(ids, failed, rule));
        }
    }

    /// Whether the call tries another node after this error.
    pub(super) fn should_fail_over(&self, error: &NodeError) -> bool {
        matches!(self, Self::Staged(stages) if stages.should_fail_over(error))
    }

    /// The last failure of a node that is waiting for a retry.
    pub(super) fn last_fault(&self, target: Target) -> Option<&Fault> {
        match self {
            Self::Staged(_) | Self::Upload(_) => None,
            Self::Retried(retries) => retries.last_fault(target),
        }
    }
}

#[cfg(test)]
mod tests;

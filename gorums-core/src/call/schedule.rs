//! What a call sends after its start: the [attempts] of later stages and retries, or the chunks of an
//! [upload](crate::call::feed). It runs while the caller waits for replies.

mod attempts;

use std::task::Context;

pub(super) use self::attempts::Attempts;
use crate::call::feed::Feed;
use crate::call::flight::Flight;
use crate::call::stage::WouldDecide;
use crate::link::calls::entry::ReplyPoll;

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
                (ReplyPoll::Done, _) => {}
                (ReplyPoll::Wait, _) if flight.id().is_none() || flight.is_past_deadline() => {}
                // There is no need to check for replies again after sending: a request that fails at once wakes the
                // call.
                (ReplyPoll::Wait, Self::Attempts(attempts)) => attempts.poll(flight, cx),
                (ReplyPoll::Wait, Self::Upload(feed)) => feed.poll(flight, rule, cx),
            }
            return look;
        }
    }
}

#[cfg(test)]
mod tests;

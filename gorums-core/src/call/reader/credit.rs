//! Grants flow-control credit to the nodes of a streaming call as their replies are read.

use super::Reader;
use crate::error::NodeErrorKind;
use crate::link::calls::entry::{Entry, RawReply};
use crate::link::ids::Target;

impl Reader {
    /// Returns flow-control credit to a node once the caller has read its streamed reply. After an overrun
    /// error, cancels the node's request instead.
    #[inline(never)]
    pub(super) fn return_credit_or_cancel_overrun(&self, reply: &RawReply) {
        match (&reply.result, self.flight.id()) {
            (Ok(_), _) => self.send_credit(reply.target, Entry::grant_after_read),
            (Err(fault), Some(id)) if matches!(fault.kind, NodeErrorKind::Overrun) => {
                let channel = self.flight.node(reply.target).channel();
                channel.withdraw_or_cancel(id, self.flight.queue_place(reply.target));
            }
            (Err(_), _) => {}
        }
    }

    /// Makes a streaming call keep only each node's newest unread reply from now on.
    pub(in crate::call) fn keep_only_newest_replies(&self) {
        if self.flight.is_streaming() {
            self.flight.with_entry(Entry::keep_only_newest_replies);
            Target::all(self.flight.node_count())
                .for_each(|target| self.send_credit(target, Entry::take_due_credit));
        }
    }

    /// Sends a node any reply credit that `take_credit` takes from the call's entry.
    fn send_credit(&self, target: Target, take_credit: fn(&mut Entry, Target) -> Option<u64>) {
        let credit = self.flight.with_entry(|entry| take_credit(entry, target)).flatten();
        if let (Some(id), Some(credit)) = (self.flight.id(), credit) {
            self.flight.node(target).channel().grant_reply_credit(id, credit);
        }
    }
}

//! Routes the signals of [flow control](crate::link::flow).

use super::MessageRouter;
use crate::id::{Initiator, MessageId};
use crate::link::serving::MAX_REPLY_BYTES;
use crate::wire::signal::Signal;
use crate::wire::{self, Message};

impl MessageRouter {
    /// False if the message is no signal.
    #[cold]
    pub(crate) fn signal(&mut self, message: &Message<'_>) -> bool {
        let Some(signal) = Signal::read(message) else { return false };
        let call = MessageId::from_wire(message.id()).sequence();
        let (id, channel) = (MessageId::new(self.own, call), &self.channel);
        match signal {
            Signal::Blocked => {
                match channel.pool().pending().with(id, |entry| entry.blocked(channel.ordinal())) {
                    Some(Some(credit)) => self.outbox.signal(id, &Signal::Credit(credit)),
                    Some(None) => {}
                    None => self.cancel_unknown(id),
                }
            }
            Signal::DataCredit(credit) => {
                if !channel.uploads().grant(id, credit, &self.outbox) {
                    // The handler ignores this if it has the whole upload.
                    self.answer(|| self.outbox.signal(id, &Signal::DataAbort));
                }
            }
            Signal::DataStop => channel.uploads().remove(id),
            Signal::BacklogCredit(credit) => self.request_credit.add(credit),
            signal => {
                if let Some(flow) = self.outbox.flows().get(call) {
                    flow.receive(signal);
                }
            }
        }
        true
    }

    /// A call may end before it is known that the peer takes cancellations.
    fn cancel_unknown(&self, id: MessageId) {
        self.answer(|| self.outbox.control(id, wire::CANCEL));
    }

    /// Answers a signal, unless the peer does not read.
    fn answer(&self, push: impl FnOnce()) {
        if self.outbox.len() < MAX_REPLY_BYTES {
            push();
        }
    }

    /// Whether calls of a dialler still have to send credit or requests, so that it cannot close its side of the stream.
    pub(super) fn has_flows(&self) -> bool {
        let (channel, epoch) = (&self.channel, self.outbox.epoch());
        let has_replies = || {
            channel
                .pool()
                .pending()
                .any(|entry| entry.is_streaming() && entry.was_sent_on(channel.ordinal(), epoch))
        };
        // The stream of an order key is used before its node has announced anything.
        let may_need_credit = self.outbox.supports_credit() || !channel.is_main() && !self.is_announced;
        self.own == Initiator::Client
            && !channel.is_local()
            && (channel.uploads().need(&self.outbox, !self.is_retired) || may_need_credit && has_replies())
    }
}

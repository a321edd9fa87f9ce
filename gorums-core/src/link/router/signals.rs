//! Routes [flow-control](crate::link::flow) signals.

use super::MessageRouter;
use crate::id::MessageId;
use crate::link::calls::entry::Entry;
use crate::link::router::serving::MAX_REPLY_BYTES;
use crate::wire::signal::Signal;
use crate::wire::{self, Message};

impl MessageRouter {
    /// Handles a flow-control signal. Returns false if the message is not one.
    #[cold]
    pub(crate) fn try_handle_signal(&mut self, message: &Message<'_>) -> bool {
        let Some(signal) = Signal::read(message) else { return false };
        let sequence = MessageId::from_wire(message.id()).sequence();
        let id = MessageId::new(self.local_end, sequence);
        let channel = &self.channel;
        // Stop responding when the outbox is full, so that a peer that never reads cannot make it grow
        // without bound.
        let has_room = || self.outbox.len() < MAX_REPLY_BYTES;

        match signal {
            Signal::Blocked => {
                let grant = |entry: &mut Entry| entry.grant_to_blocked_sender(channel.ordinal());
                match channel.pool().pending().with_entry(id, grant) {
                    Some(Some(credit)) => self.outbox.push_signal(id, &Signal::Credit(credit)),
                    // The call has already ended at this end. Cancel it, or the remote handler would wait for
                    // credit forever.
                    None if has_room() => self.outbox.push_control(id, wire::CANCEL),
                    Some(None) | None => {}
                }
            }
            Signal::DataCredit(credit) => {
                if !channel.uploads().add_credit(id, credit, &self.outbox) && has_room() {
                    // The node granted credit for an upload that no longer exists, so abort its handler. A
                    // handler that already has the whole upload ignores the abort.
                    self.outbox.push_signal(id, &Signal::DataAbort);
                }
            }
            Signal::DataStop => channel.uploads().remove(id),
            Signal::BacklogCredit(credit) => self.credit.granted.add(credit),
            signal => {
                if let Some(flow) = self.outbox.flows().get(sequence) {
                    flow.receive(signal);
                }
            }
        }
        true
    }
}

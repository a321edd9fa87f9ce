//! Traces messages back to the clients' operations.
//!
//! A message is *prompted* by an operation if a client sends it during one, or if its sender is reacting to
//! another prompted message. A host reacts at the instant at which that message arrives, or at which it
//! finishes disk I/O. Heartbeats and other messages that a timer sends are not prompted, whatever they contain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::testing::sim::activity::Action;
use crate::testing::sim::trace::{HostId, Message};

#[derive(Default)]
pub(super) struct Causes {
    /// When each host last had a reason to send a prompted message.
    reactions: BTreeMap<HostId, Duration>,
    /// The prompted messages that have not arrived, each as its call number, sender and receiver.
    in_flight: BTreeSet<(usize, Option<HostId>, Option<HostId>)>,
}

impl Causes {
    /// Records an action, and returns whether it is the sending or the arrival of a prompted message.
    /// `has_operation` tells whether a host is a client with a running operation.
    pub(super) fn record(
        &mut self,
        action: &Action,
        now: Duration,
        has_operation: impl Fn(HostId) -> bool,
    ) -> bool {
        let key = |message: &Message| (message.call, message.from, message.to);
        match action {
            Action::Sent(message) => {
                let is_reacting = |host| self.reactions.get(&host) == Some(&now);
                let is_prompted = message.from.is_some_and(|host| has_operation(host) || is_reacting(host));
                if is_prompted {
                    self.in_flight.insert(key(message));
                }
                is_prompted
            }
            Action::Received(message) => {
                let is_prompted = self.in_flight.remove(&key(message));
                if is_prompted && let Some(host) = message.to {
                    self.reactions.insert(host, now);
                }
                is_prompted
            }
            Action::Stored(host) => {
                // A host that no operation has ever reached is storing something of its own.
                self.reactions.entry(*host).and_modify(|time| *time = now);
                false
            }
            Action::Returned { .. } => false,
        }
    }
}

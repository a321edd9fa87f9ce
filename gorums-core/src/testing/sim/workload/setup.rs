//! Describes what a client that never reached `Client::run` was doing.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::testing::sim::host::Host;
use crate::testing::sim::script::names;
use crate::testing::sim::trace::{EventKind, Message, Trace};
use crate::wire;

/// Describes the client's last call since it started, and the addresses that it cannot connect to.
///
/// The simulator only sees the network, so these addresses are the only sign of a call that was never sent,
/// or of a failing `connect`.
pub(super) fn describe_setup(client: &Host, since: Duration) -> String {
    let call = describe_last_call(&client.world.trace.lock(), client, since);
    let call = call.unwrap_or_else(|| "it has not sent any requests".to_owned());

    let unreachable: Vec<_> = client.with_state(|host| host.unreachable.iter().cloned().collect());
    if unreachable.is_empty() {
        call
    } else {
        format!("{call}; it cannot connect to {}", names(&unreachable))
    }
}

fn describe_last_call(trace: &Trace, client: &Host, since: Duration) -> Option<String> {
    let events = || trace.events.iter().rev().take_while(|event| event.at >= since);
    let is_request = |message: &Message| {
        // The prefix alone does not identify control messages such as cancellations, because the membership
        // service shares it.
        let is_served = trace.printers.by_method.contains_key(&*message.method);
        let is_signal = !is_served && message.method.as_bytes().starts_with(wire::CONTROL);
        message.from == Some(client.id) && !message.is_reply && !is_signal
    };

    let (sent_at, last) = events().find_map(|event| match &event.kind {
        EventKind::Sent(message) if is_request(message) => Some((event.at, message)),
        _ => None,
    })?;

    let mut recipients = BTreeSet::new();
    let mut replied = BTreeSet::new();
    for event in events() {
        match &event.kind {
            EventKind::Sent(message) if message.call == last.call && is_request(message) => {
                recipients.extend(message.to);
            }
            EventKind::Received(message) if message.call == last.call && message.is_reply => {
                replied.extend(message.from);
            }
            _ => {}
        }
    }

    let call = format!("last call: {} at {:.3} s", last.label(trace), sent_at.as_secs_f64());
    let silent: Vec<_> = recipients.difference(&replied).map(|host| trace.name(Some(*host))).collect();
    Some(if silent.is_empty() { call } else { format!("{call}, with no reply from {}", names(&silent)) })
}

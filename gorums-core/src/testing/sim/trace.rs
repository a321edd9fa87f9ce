//! The record of a run: which host sent which message, and whether it arrived.

use std::collections::VecDeque;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::payload::Printers;
use super::variant::{Variant, Variants};
use crate::util::one_line::OneLine;

/// Bounds the memory of a long run to about 100 MB, or 600 MB if all messages are long. Older events are
/// dropped.
const MAX_EVENTS: usize = 500_000;
/// How much of each message the fingerprint covers.
const HASHED_BYTES: usize = 256;

/// Identifies a host. Hosts are numbered in the order in which the script added them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct HostId(pub(super) usize);

/// Identifies an operation in a history. A run's operations are numbered in the order in which they started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct OperationId(usize);

/// A record of a run's events in virtual time: messages between hosts, operations, faults and
/// [notes](super::note).
///
/// Printing it gives one line per event. A message is listed when it is sent, with its arrival time or a note
/// that it never arrived. Payloads of up to about 2 KB appear as `Debug` output where available, and all
/// others as escaped bytes. Both are truncated to 400 characters. Protobuf is shown with field numbers,
/// unless it is within that size and the script asks for [details](super::Sim::trace_details). A process's
/// calls to itself do not count as messages. A request and its reply have the same number, and name their
/// method: `alice -> node1: Read #7`, and then `Read at node1 -> alice: reply #7`. If a method carries an
/// enum, they also name its variant, as in `Deliver/Prepare`. A trace keeps the last 500,000 events.
///
/// # Variants
///
/// The simulator takes variant names from a request's `Debug` output, including those of nested enums. It
/// does so for three kinds of methods: a one-way method, the only method of a service, and a method whose
/// request type is an enum. It does not look inside lists, maps, or messages of more than about 2 KB. A
/// [nemesis](super::Nemesis) prefers rare variants as well as rare methods.
///
/// If your service is generic over its message type, add a `Debug` bound to that parameter, so that the
/// simulator can see the variants.
#[derive(Clone, Default)]
pub struct Trace {
    pub(super) hosts: Vec<String>,
    pub(super) events: VecDeque<Event>,
    pub(super) printers: Printers,
    pub(super) variants: Variants,
    pub(super) now: Duration,
    /// The host whose code is currently running, or `None` for the script.
    pub(super) running: Option<HostId>,
    /// While this is set, new events are discarded.
    pub(super) is_muted: bool,
    /// Set when the run is over, so that closing a stream no longer marks its messages as lost.
    pub(super) has_ended: bool,
    operations: usize,
    /// The hash of the events that have been dropped. Most runs need no fingerprint, so the remaining events
    /// are hashed on demand.
    hasher: DefaultHasher,
}

#[derive(Clone, Hash)]
pub(super) struct Event {
    pub(super) at: Duration,
    pub(super) host: Option<HostId>,
    pub(super) kind: EventKind,
}

#[derive(Clone, Hash)]
pub(super) enum EventKind {
    Sent(Arc<Message>),
    Received(Arc<Message>),
    Invoked(OperationId, String),
    Returned(OperationId, String),
    Note(String),
    /// A `tracing` event, or the details of a fault. Logs may contain real times, so they are excluded from
    /// the fingerprint.
    Log(String),
    Fault(String),
}

pub(super) struct Message {
    pub(super) from: Option<HostId>,
    /// `None` if the other end of the stream is not a gorums node.
    pub(super) to: Option<HostId>,
    /// The full method name.
    pub(super) method: String,
    /// The request's variant, if the method has several.
    pub(super) variant: Option<Arc<Variant>>,
    /// The call's number within the run. Wire ids are too long to be readable.
    pub(super) call: usize,
    pub(super) is_reply: bool,
    /// The start of the encoded message.
    pub(super) head: Vec<u8>,
    pub(super) len: usize,
    /// Unset while the message is in flight.
    pub(super) fate: OnceLock<Fate>,
    /// The number of the exploration fault that has blocked the message's link, or 0 if none has.
    pub(super) held_by: AtomicUsize,
}

#[derive(Clone, Copy)]
pub(super) enum Fate {
    Arrived(Duration),
    /// The stream ended before the message arrived.
    Lost,
}

impl Event {
    fn is_log(&self) -> bool {
        matches!(self.kind, EventKind::Log(_))
    }
}

impl Hash for Message {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.from, self.to, &self.head[..self.head.len().min(HASHED_BYTES)], self.len).hash(hasher);
    }
}

impl Message {
    pub(super) fn is_lost(&self) -> bool {
        matches!(self.fate.get(), Some(Fate::Lost))
    }

    pub(super) fn was_held(&self) -> bool {
        self.held_by.load(Relaxed) > 0
    }

    pub(super) fn describe_fate(&self) -> String {
        let fate = match self.fate.get() {
            Some(Fate::Arrived(at)) => format!("arrived {:.3}", at.as_secs_f64()),
            Some(Fate::Lost) => "never arrived".to_owned(),
            None => "still in flight at the end".to_owned(),
        };
        if self.was_held() { format!("held by fault #{}, {fate}", self.held_by.load(Relaxed)) } else { fate }
    }

    /// Returns the key under which the nemesis counts this message: its method and variant.
    pub(super) fn topic(&self) -> &str {
        self.variant.as_ref().map_or(&self.method, |variant| &variant.topic)
    }

    /// Returns the method and variant in human-readable form. A reply has the same name as its request.
    pub(super) fn name(&self, trace: &Trace) -> String {
        trace.variants.name(&self.method, self.variant.as_deref())
    }

    pub(super) fn label(&self, trace: &Trace) -> String {
        let name = self.name(trace) + if self.is_reply { " reply" } else { "" };
        format!("{} {}", name.trim_start(), self.number_and_content(trace))
    }

    fn number_and_content(&self, trace: &Trace) -> String {
        format!("#{}{}", self.call, OneLine(trace.printers.describe(self)))
    }
}

impl Trace {
    /// A hash of all events and their times, excluding log lines. Identical runs have the same fingerprint,
    /// in any process of the same build. It covers each message's length and first 256 bytes.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = self.hasher.clone();
        self.without_logs().for_each(|event| event.hash(&mut hasher));
        hasher.finish()
    }

    pub(super) fn add_host(&mut self, name: &str) -> HostId {
        self.hosts.push(name.to_owned());
        HostId(self.hosts.len() - 1)
    }

    /// Records an event on the running host, at the current time.
    pub(super) fn push(&mut self, kind: EventKind) {
        self.push_at(self.running, kind);
    }

    /// Records an event on `host`, at the current time.
    pub(super) fn push_at(&mut self, host: Option<HostId>, kind: EventKind) {
        if self.is_muted {
            return;
        }

        if self.events.len() == MAX_EVENTS
            && let Some(oldest) = self.events.pop_front()
            && !oldest.is_log()
        {
            oldest.hash(&mut self.hasher);
        }
        self.events.push_back(Event { at: self.now, host, kind });
    }

    /// Records the start of an operation on the running host.
    pub(super) fn invoke(&mut self, text: String) -> OperationId {
        let id = OperationId(self.operations);
        self.operations += 1;
        self.push(EventKind::Invoked(id, text));
        id
    }

    pub(super) fn running_name(&self) -> &str {
        self.name(self.running)
    }

    pub(super) fn name(&self, host: Option<HostId>) -> &str {
        host.map_or("the script", |host| &self.hosts[host.0])
    }

    fn without_logs(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| !event.is_log())
    }

    /// Returns the index of the event that records the operation's return.
    pub(super) fn return_of(&self, operation: OperationId) -> Option<usize> {
        self.events
            .iter()
            .position(|event| matches!(event.kind, EventKind::Returned(id, _) if id == operation))
    }

    /// Returns the number of leading events that both traces have in common, ignoring logs.
    pub(super) fn common_events(&self, other: &Self) -> usize {
        let hash = |event: &Event| BuildHasherDefault::<DefaultHasher>::default().hash_one(event);
        self.without_logs()
            .zip(other.without_logs())
            .take_while(|(own, other)| hash(own) == hash(other))
            .count()
    }

    /// Formats the event at `index`, not counting logs. The line does not say whether a message later
    /// arrived.
    pub(super) fn line_at(&self, index: usize) -> Option<String> {
        self.without_logs().nth(index).map(|event| self.line(event))
    }

    fn line(&self, event: &Event) -> String {
        let host = self.name(event.host);
        let text = match &event.kind {
            EventKind::Sent(message) => {
                let to = message.to.map_or("?", |to| &self.hosts[to.0]);
                if message.is_reply && !message.method.is_empty() {
                    // Users' tests match on the text `node1 -> alice: reply #1 ..`, so put the method name
                    // before that text rather than inside it.
                    let method = message.name(self);
                    let content = message.number_and_content(self);
                    format!("{method} at {host} -> {to}: reply {content}")
                } else {
                    format!("{host} -> {to}: {}", message.label(self))
                }
            }
            EventKind::Received(message) => {
                format!("{host} <- {}: {}", self.name(message.from), message.label(self))
            }
            EventKind::Invoked(_, text) => format!("{host} begins {text}"),
            EventKind::Returned(_, text) => format!("{host} ends {text}"),
            EventKind::Note(text) | EventKind::Log(text) => format!("{host}: {text}"),
            EventKind::Fault(text) => format!("** {text}"),
        };

        format!("{:>9.3}  {}", event.at.as_secs_f64(), OneLine(text))
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.events.iter().try_for_each(|event| match &event.kind {
            EventKind::Sent(message) => writeln!(f, "{} ({})", self.line(event), message.describe_fate()),
            EventKind::Received(_) => Ok(()),
            _ => writeln!(f, "{}", self.line(event)),
        })
    }
}

impl_debug! { Trace, |trace| hosts = trace.hosts, events = trace.events.len() }

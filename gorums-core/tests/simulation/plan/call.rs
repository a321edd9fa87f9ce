//! Describes a single call in a program: how its caller and its handlers behave.

use std::time::Duration;

use gorums::testing::catalog::{CallKind, CallOption};
use gorums::{MailboxOverflow, Overflow};

use super::limits::DEFAULT_HANDLER_LIMIT;
use super::rule::{Rule, Terminal};
use super::{ENVELOPE, Feature, REQUEST_MEMORY, Swarm};
use crate::draw::{chance, millis, number, one_of};
use crate::{KIB, MIB, SECOND};

/// The maximum size of a stream or upload. It exceeds the default size of every window and queue.
const MAX_TRANSFER: usize = 24 * MIB;

#[derive(Clone, Debug)]
pub struct Call {
    pub client: usize,
    pub kind: CallKind,
    pub shape: Shape,
    pub is_idempotent: bool,
    pub is_uncancellable: bool,
    /// The size of each request, in bytes.
    pub size: usize,
    pub options: Options,
    pub caller: Caller,
    pub handler: Handler,
    default_timeout: Duration,
}

#[derive(Clone, Copy, Debug)]
pub enum Shape {
    Rpc {
        node: u32,
        fails_over: bool,
        /// The offset that is added to a failing node's id to compute the hint. The sum wraps around, so the
        /// hint can also be an unknown id, or absent.
        hint_step: Option<u32>,
    },
    Unicast {
        node: u32,
        wait: Wait,
    },
    Multicast {
        wait: Wait,
        needed: usize,
    },
    Quorum {
        terminal: Terminal,
        is_staged: bool,
        interceptor: Option<Interceptor>,
    },
    /// A quorum call whose replies are read one by one.
    Replies {
        read: usize,
        then: Then,
    },
    Correctable {
        level: usize,
    },
    /// A streaming call to one node or to all nodes. The caller drops it after `read` replies, unless it ends
    /// first.
    Stream {
        node: Option<u32>,
        updates: usize,
        read: usize,
        read_pause: Duration,
    },
    Upload {
        node: u32,
        source: Source,
    },
    QuorumUpload {
        terminal: Terminal,
        source: Source,
    },
    Each {
        terminal: Terminal,
        is_staged: bool,
    },
}

/// How long the caller of a one-way call waits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Wait {
    UntilSent,
    UntilQueued,
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Then {
    Threshold(usize),
    Detach,
    Drop,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Interceptor {
    /// Sends no request to the given node.
    Skip(u32),
    InspectReplies,
}

/// Describes the chunks that an upload sends.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    pub chunks: usize,
    pub pause: Duration,
    /// A single longer pause, such as one between two files. It precedes the oversized chunks if there are
    /// any, and otherwise falls in the middle of the upload.
    pub gap: Duration,
    /// The index of the first chunk that exceeds the server's size limit. All later chunks exceed it too.
    pub too_long_from: Option<usize>,
    /// Whether the source ends with an error.
    pub breaks: bool,
    /// Whether each node receives different chunks.
    pub is_scattered: bool,
    pub patience: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub timeout: Timeout,
    /// Whether the call number is sent in the metadata, which allows the request to be empty.
    pub has_metadata: bool,
    /// The size of the padding in the metadata, in bytes.
    pub metadata_size: usize,
    pub waits_for_ready: bool,
    pub is_essential: bool,
    pub overflow: Option<Overflow>,
    pub order_key: u8,
    pub retry: Option<Retries>,
    pub mailbox: Option<(usize, MailboxOverflow)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Timeout {
    #[default]
    Default,
    After(Duration),
    Never,
}

#[derive(Clone, Copy, Debug)]
pub struct Retries {
    pub attempts: u32,
    pub attempt_timeout: Option<Duration>,
    /// Whether the policy is set on the configuration, with rounds, rather than on the call.
    pub is_inherited: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Caller {
    Waits,
    DropsAfter(Duration),
    /// Keeps the call alive, but does not poll it between the two times, which are relative to the start of
    /// the call.
    Stalls(Duration, Duration),
}

#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are drawn one by one")]
pub struct Handler {
    pub releases: bool,
    /// Whether the handler holds its node's lock while it works.
    pub locks: bool,
    /// How long the handler spends on a request, or on each chunk or update.
    pub pause: Duration,
    /// The delay between the end of reading an upload and the reply.
    pub flush: Duration,
    pub outcome: Outcome,
    /// Whether the handler stops when its call is cancelled. A streaming handler then returns `Ok`, like the
    /// example in the guide.
    pub heeds_cancellation: bool,
    pub nested: Option<Nested>,
    pub calls_back: bool,
    pub reply_size: usize,
}

/// The quorum call that a handler makes.
#[derive(Clone, Copy, Debug)]
pub enum Nested {
    /// Calls all nodes, which reply immediately.
    Ping,
    /// Calls all members, whose handlers in turn call all members.
    Relay,
    /// Calls the members over their inbound connections.
    Peers,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Outcome {
    #[default]
    Succeeds,
    Refuses,
    /// Rejects the first request at each node with a transient error.
    IsBusyOnce,
    /// Fails after it has had an effect. A handler with a nested call uses `?` instead of panicking.
    Panics,
}

impl Call {
    pub fn draw(swarm: &Swarm, client: usize) -> Self {
        let kind = one_of(&swarm.kinds);
        let size = draw_size(swarm);
        let mut handler = Handler::draw(swarm);
        let caller = match () {
            () if swarm.uses(Feature::DroppedCalls, 0.2) => Caller::DropsAfter(millis(0..=400)),
            () if swarm.uses(Feature::StalledCallers, 0.1) => {
                Caller::Stalls(millis(0..=50), millis(100..=6_000))
            }
            () => Caller::Waits,
        };
        let shape = Shape::draw(swarm, kind, size, handler.reply_size);
        let mut options = Options::draw(swarm, shape);

        // A call only starts another retry round if nodes reject its requests, as they do during an election.
        if shape.is_staged() && options.retry.is_some() && chance(0.5) {
            handler.outcome = one_of(&[Outcome::Refuses, Outcome::IsBusyOnce]);
        }

        // Two quorum uploads can deadlock if each holds a lock or handler slot that the other needs on a
        // different node. Only a deadline breaks the cycle.
        let is_exclusive = handler.locks || swarm.limits.handlers_per_method.is_some();
        if is_exclusive && kind == CallKind::QuorumUpload && options.timeout == Timeout::Never {
            options.timeout = Timeout::Default;
        }

        // `each` retries its function even if that is unsafe, so treat the call as idempotent.
        let is_idempotent = chance(0.5) || kind == CallKind::Each && options.retry.is_some();
        let is_uncancellable = matches!(kind, CallKind::Rpc | CallKind::QuorumCall)
            && !shape.is_staged()
            && swarm.uses(Feature::Uncancellable, 0.8);

        Self {
            client,
            kind,
            shape,
            is_idempotent,
            is_uncancellable,
            size,
            options,
            caller,
            handler,
            default_timeout: swarm.limits.timeout,
        }
    }

    /// Generates identical calls that together exceed a stream's window, the queue limit or the handler
    /// limit.
    pub fn draw_burst(swarm: &Swarm, client: usize) -> Vec<Self> {
        let mut call = Self::draw(swarm, client);
        call.handler.reply_size = 0;
        if let Shape::Stream { updates: parts, .. }
        | Shape::Upload { source: Source { chunks: parts, .. }, .. }
        | Shape::QuorumUpload { source: Source { chunks: parts, .. }, .. } = &mut call.shape
        {
            *parts = (*parts).min(2);
        }

        // Keep the handlers short, or the burst would occupy the nodes for minutes.
        call.handler.pause = call.handler.pause.min(SECOND / 20);
        call.handler.nested = None;
        call.handler.flush = Duration::ZERO;
        call.options.retry = None;

        let many_calls_chance = if swarm.limits.handlers == DEFAULT_HANDLER_LIMIT { 0.03 } else { 0.4 };
        let count = if chance(many_calls_chance) {
            call.size = call.size.min(100);
            call.handler.releases = true;
            call.handler.locks = false;
            call.handler.calls_back = false;
            swarm.limits.handlers + number(1..=30)
        } else {
            // A window only fills up if requests have to wait for their turn.
            call.size = MIB.min(swarm.limits.message() - KIB);
            call.handler.releases = false;
            one_of(&[6, 6, 6, 18]) * if call.size < MIB { 12 } else { 1 }
        };
        vec![call; count]
    }

    /// Returns the call's timeout, or `None` if it has no deadline.
    pub fn timeout(&self) -> Option<Duration> {
        match self.options.timeout {
            Timeout::Default => Some(self.default_timeout),
            Timeout::After(timeout) => Some(timeout),
            Timeout::Never => None,
        }
    }

    pub fn is_one_way(&self) -> bool {
        matches!(self.kind, CallKind::Unicast | CallKind::Multicast)
    }

    pub fn source(&self) -> Option<Source> {
        match self.shape {
            Shape::Upload { source, .. } | Shape::QuorumUpload { source, .. } => Some(source),
            _ => None,
        }
    }

    /// Returns the size of the largest padding in any of the call's requests or chunks.
    pub fn longest_request(&self, swarm: &Swarm) -> usize {
        let has_too_long = self.source().is_some_and(|source| source.too_long_from.is_some());
        if has_too_long { self.size.max(swarm.limits.server_message + 1) } else { self.size }
    }

    /// Returns the maximum number of bytes that one attempt sends to one node, before compression.
    pub fn request_bytes(&self, swarm: &Swarm) -> usize {
        let chunks = self.source().map_or(1, |source| source.chunks);
        let too_long_from = self.source().and_then(|source| source.too_long_from);
        let too_long = too_long_from.map_or(0, |from| chunks.saturating_sub(from));
        (chunks - too_long) * self.size
            + too_long * self.longest_request(swarm)
            + (chunks + 1) * ENVELOPE
            + self.options.metadata_size
    }

    /// Returns the maximum memory that a node uses for one attempt, assuming no throttling.
    pub fn memory(&self, swarm: &Swarm) -> usize {
        let replies = if let Shape::Stream { updates, .. } = self.shape { updates } else { 1 };
        self.request_bytes(swarm) + replies * (self.handler.reply_size + ENVELOPE) + REQUEST_MEMORY
    }

    /// Returns whether gorums may resend a request that might already have taken effect.
    pub fn may_repeat(&self) -> bool {
        self.is_idempotent && matches!(self.kind, CallKind::Rpc | CallKind::QuorumCall | CallKind::Each)
    }

    /// Returns whether the call delays or skips its requests to some nodes.
    pub fn is_staged(&self) -> bool {
        self.shape.is_staged()
    }

    /// Returns the maximum number of attempts per node, not counting resends after a broken connection.
    pub fn attempts(&self) -> usize {
        self.options.retry.map_or(1, |retries| retries.attempts as usize)
    }

    /// Returns whether G1 guarantees this call's order relative to the client's other calls.
    pub fn is_ordered(&self) -> bool {
        !self.is_staged() && self.options.retry.is_none() && self.kind != CallKind::Each
    }

    pub fn may_reach(&self, node: u32) -> bool {
        match self.shape {
            Shape::Rpc { node: only, fails_over: false, .. }
            | Shape::Unicast { node: only, .. }
            | Shape::Stream { node: Some(only), .. }
            | Shape::Upload { node: only, .. } => node == only,
            Shape::Quorum { interceptor: Some(Interceptor::Skip(skipped)), .. } => node != skipped,
            _ => true,
        }
    }

    /// Returns the rule that the call must satisfy to succeed, or `None` if it does not wait for a quorum of
    /// replies.
    pub fn rule(&self) -> Option<Rule> {
        match self.shape {
            Shape::Rpc { .. } | Shape::Upload { .. } => Some(Rule::First),
            Shape::Quorum { terminal, .. }
            | Shape::QuorumUpload { terminal, .. }
            | Shape::Each { terminal, .. } => Some(terminal.rule),
            Shape::Replies { then: Then::Threshold(needed), .. } | Shape::Correctable { level: needed } => {
                Some(Rule::Threshold(needed))
            }
            Shape::Unicast { .. }
            | Shape::Multicast { .. }
            | Shape::Replies { .. }
            | Shape::Stream { .. } => None,
        }
    }
}

fn draw_size(swarm: &Swarm) -> usize {
    match () {
        () if swarm.uses(Feature::TooLongMessages, 0.03) => swarm.limits.server_message + 1,
        () if swarm.uses(Feature::LargeMessages, 0.15) => one_of(&[16 * KIB, 60 * KIB, 300 * KIB, MIB]),
        () => one_of(&[0, 10, 100]),
    }
}

impl Shape {
    fn is_staged(self) -> bool {
        matches!(
            self,
            Self::Rpc { fails_over: true, .. }
                | Self::Quorum { is_staged: true, .. }
                | Self::Each { is_staged: true, .. }
        )
    }

    fn draw(swarm: &Swarm, kind: CallKind, size: usize, reply_size: usize) -> Self {
        let node = number(1..=swarm.nodes as usize) as u32;
        let some = number(1..=swarm.nodes as usize);
        let terminal = Terminal::draw(swarm);
        let is_staged = swarm.uses(Feature::Stages, 0.3);
        let wait = one_of(&[Wait::UntilSent, Wait::UntilQueued, Wait::Never]);
        let parts = |size: usize| one_of(&[0, 1, 3, 8, 8, 30, 60]).min(MAX_TRANSFER / size.max(1));

        match kind {
            CallKind::Rpc => {
                let hint_step =
                    swarm.uses(Feature::Hints, 0.5).then(|| number(0..=swarm.nodes as usize + 1) as u32);
                Self::Rpc {
                    node,
                    fails_over: hint_step.is_some() || swarm.uses(Feature::Failover, 0.4),
                    hint_step,
                }
            }
            CallKind::Unicast => Self::Unicast { node, wait },
            CallKind::Multicast => Self::Multicast { wait, needed: some },
            CallKind::QuorumCall => match number(0..=5) {
                0 => {
                    let then = one_of(&[Then::Threshold(some), Then::Detach, Then::Drop]);
                    Self::Replies { read: number(0..=some - 1), then }
                }
                1 => Self::Correctable { level: some },
                _ => {
                    let interceptor = one_of(&[Interceptor::Skip(node), Interceptor::InspectReplies]);
                    let interceptor = swarm.uses(Feature::Interceptors, 0.4).then_some(interceptor);
                    Self::Quorum { terminal, is_staged, interceptor }
                }
            },
            CallKind::StreamingQuorumCall => Self::Stream {
                node: chance(0.5).then_some(node),
                updates: parts(reply_size),
                read: if swarm.uses(Feature::DroppedCalls, 0.3) { number(0..=10) } else { usize::MAX },
                read_pause: if swarm.uses(Feature::SlowReaders, 0.7) {
                    millis(5..=150)
                } else {
                    Duration::ZERO
                },
            },
            CallKind::Upload => Self::Upload { node, source: Source::draw(swarm, parts(size)) },
            CallKind::QuorumUpload => {
                let is_scattered = swarm.uses(Feature::Scatter, 0.6);
                Self::QuorumUpload {
                    terminal,
                    source: Source { is_scattered, ..Source::draw(swarm, parts(size)) },
                }
            }
            CallKind::Each => Self::Each { terminal, is_staged },
        }
    }
}

impl Source {
    fn draw(swarm: &Swarm, chunks: usize) -> Self {
        Self {
            chunks,
            // Pauses shorter than a round trip ensure that chunks are in flight whenever something happens on
            // the node.
            pause: one_of(&[Duration::ZERO, millis(1..=8), millis(1..=120)]),
            gap: if chance(0.6) { millis(50..=400) } else { Duration::ZERO },
            too_long_from: swarm
                .uses(Feature::TooLongMessages, 0.3)
                .then(|| number(1..=chunks / 2 + 1).min(chunks.saturating_sub(2))),
            breaks: swarm.uses(Feature::DroppedCalls, 0.1),
            is_scattered: false,
            patience: chance(0.1).then(|| millis(50..=1_000)),
        }
    }
}

impl Options {
    fn draw(swarm: &Swarm, shape: Shape) -> Self {
        let has_one_reply = matches!(shape, Shape::Rpc { .. } | Shape::Quorum { .. } | Shape::Each { .. });
        let mut options = Self::default();

        for option in &swarm.options {
            match option {
                CallOption::Timeout => {
                    let [short, medium, long] =
                        [10..=100, 100..=500, 500..=3_000].map(|ms| Timeout::After(millis(ms)));
                    options.timeout = one_of(&[short, medium, long, Timeout::Default, Timeout::Never]);
                }
                CallOption::Metadata => {
                    options.has_metadata = chance(0.5);
                    if swarm.uses(Feature::TooLongMessages, 0.1) {
                        options.metadata_size = one_of(&[KIB, swarm.limits.metadata + 1]);
                    }
                }
                CallOption::WaitForReady => options.waits_for_ready = chance(0.6),
                CallOption::Essential => options.is_essential = chance(0.3),
                CallOption::Overflow if matches!(shape, Shape::Unicast { .. } | Shape::Multicast { .. }) => {
                    let all = [Overflow::Wait, Overflow::Fail, Overflow::DropNewest, Overflow::DropOldest];
                    options.overflow = Some(one_of(&all));
                }
                CallOption::OrderKey => options.order_key = one_of(&[0, 0, 1, 2]),
                CallOption::Retry if has_one_reply && chance(if shape.is_staged() { 0.9 } else { 0.5 }) => {
                    let attempt_timeout = chance(0.3).then(|| millis(30..=500));
                    let attempts = number(2..=5) as u32;
                    options.retry = Some(Retries { attempts, attempt_timeout, is_inherited: chance(0.8) });
                }
                CallOption::Mailbox if matches!(shape, Shape::Stream { .. }) && chance(0.4) => {
                    let overflow = one_of(&[MailboxOverflow::Fail, MailboxOverflow::KeepNewest]);
                    options.mailbox = Some((number(1..=8), overflow));
                }
                CallOption::Overflow | CallOption::Retry | CallOption::Mailbox => {}
            }
        }
        options
    }
}

impl Handler {
    fn draw(swarm: &Swarm) -> Self {
        let outcome = match () {
            () if swarm.uses(Feature::FailingHandlers, 0.15) => {
                one_of(&[Outcome::Refuses, Outcome::IsBusyOnce])
            }
            () if swarm.uses(Feature::PanickingHandlers, 0.05) => Outcome::Panics,
            () => Outcome::Succeeds,
        };

        let longest_pause = one_of(&[20, 20, 120, 400]);
        let nested = if swarm.has(Feature::Members) {
            one_of(&[Nested::Ping, Nested::Relay, Nested::Peers])
        } else {
            Nested::Ping
        };

        Self {
            releases: swarm.uses(Feature::Release, 0.5),
            locks: swarm.uses(Feature::Lock, 0.9),
            pause: if swarm.uses(Feature::Sleep, 0.5) { millis(1..=longest_pause) } else { Duration::ZERO },
            flush: if swarm.uses(Feature::Sleep, 0.5) { millis(1..=300) } else { Duration::ZERO },
            outcome,
            heeds_cancellation: swarm.uses(Feature::ReturnOnCancellation, 0.9),
            nested: swarm.uses(Feature::NestedCalls, 0.15).then_some(nested),
            calls_back: swarm.uses(Feature::CallsBack, 0.25),
            reply_size: draw_size(swarm),
        }
    }
}

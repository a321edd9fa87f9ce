//! A request that waits to be written, and what may be said of queues.

use std::cell::Cell;
use std::ops::Add;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::codec::payload::Payload;
use crate::id::MessageId;
use crate::link::pool::Spares;

/// What happens to a one-way message for which a node's queue has [no room](crate::ConfigurationBuilder::queue_limit).
///
/// ```
/// # use gorums_core as gorums;
/// # trait Sensor { fn report(&self, _: u64) -> gorums::Multicast<u64>; }
/// # async fn run(nodes: impl Sensor) -> Result<(), gorums::QuorumError> {
/// use gorums::Overflow;
///
/// // A new temperature is worth more than an old one.
/// nodes.report(21).overflow(Overflow::DropOldest).send()?;
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Overflow {
    /// The message waits until there is room, or until the deadline of the call. Only a call that is awaited can wait:
    /// `send` fails with [`NodeErrorKind::QueueFull`](crate::NodeErrorKind::QueueFull).
    #[default]
    Wait,
    /// The call fails on that node with [`NodeErrorKind::QueueFull`](crate::NodeErrorKind::QueueFull), whether it is
    /// awaited or not.
    Fail,
    /// The new message is dropped and counted, and the call succeeds.
    DropNewest,
    /// The oldest waiting one-way message is dropped and counted, and the new message takes its place.
    DropOldest,
}

/// Who waits for what becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaits {
    /// A caller, for the reply.
    Reply,
    /// A caller, for any number of replies.
    Replies,
    /// A caller, for the hand-over to the transport.
    Handover,
    /// Nobody.
    Nothing,
    /// Nobody any longer: the call has succeeded without this node. The request still goes.
    NoLonger,
}

/// Who answers for the memory of a request that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// Its call, which holds it for as long as it lives: there is always room for it.
    Call,
    /// Its call, which has succeeded, and waits until the queue has room for what it leaves behind.
    Leaving,
    /// The queue, up to its limit.
    Queue,
    /// Nobody: it was withdrawn or comes too late, and is not sent.
    Nobody,
}

/// A message from this length on is never copied, so it is no part of the memory of a batch.
pub(crate) const LARGE: usize = 128 << 10;
/// A message whose content is not longer is encoded in memory that the thread keeps, and copied for each node: that needs no
/// count of users that threads share.
pub(crate) const SHORT: usize = 4 << 10;
/// Room for what is in front of the content of a usual message.
const HEAD: usize = 128;

thread_local! {
    /// Where short messages are encoded.
    static SCRATCH: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// What a request says: the message with its prefix.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    Short(BytesMut),
    Shared(Bytes),
    /// So many bytes that the queue has copied.
    Copied(usize),
    /// For a handler of this process.
    Local(Box<LocalRequest>),
}

impl Body {
    /// The message that `encode` writes around a content that is `len` long.
    #[inline]
    pub(crate) fn encode(len: usize, spares: &Spares, encode: impl FnOnce(&mut BytesMut)) -> Self {
        if len >= LARGE {
            return Self::Shared(spares.encode(HEAD + len, encode));
        }
        if len > SHORT {
            let mut message = BytesMut::with_capacity(HEAD);
            encode(&mut message);
            return Self::Shared(message.freeze());
        }
        let mut scratch = SCRATCH.take().unwrap_or_default();
        scratch.clear();
        encode(&mut scratch);
        Self::Short(scratch)
    }

    /// What a queue keeps of a message that it does not copy.
    pub(crate) fn share(&mut self) -> Self {
        match self {
            Self::Shared(message) => Self::Shared(message.clone()),
            body => std::mem::replace(body, Self::Copied(0)),
        }
    }

    /// Keeps the memory for the next message of this thread.
    #[inline]
    pub(crate) fn recycle(self) {
        if let Self::Short(scratch) = self
            && scratch.capacity() <= 4 * SHORT
        {
            SCRATCH.set(Some(scratch));
        }
    }
}

/// A request that stays in the process.
#[derive(Clone, Debug)]
pub(crate) struct LocalRequest {
    pub(crate) method: &'static str,
    pub(crate) payload: Payload,
    pub(crate) deadline: Option<Instant>,
    pub(crate) metadata: Option<Arc<MetadataMap>>,
    /// How long it would be if it were encoded: it counts as much as any other.
    pub(crate) len: usize,
}

/// A request that waits to be written.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) id: MessageId,
    pub(crate) body: Body,
    /// When it is no longer of use, if ever.
    pub(crate) deadline: Option<Instant>,
    pub(crate) awaits: Awaits,
    pub(crate) overflow: Overflow,
    /// May be sent again after a reconnect although it may have reached the node.
    pub(crate) may_resend: bool,
    /// Waits for a node that is down, instead of failing.
    pub(crate) wait_for_ready: bool,
    /// Was sent before, on a stream that broke.
    pub(crate) sent_before: bool,
    pub(crate) holder: Holder,
    /// Its place among all that the queue has ever taken; 0 as long as it has none.
    pub(crate) place: u64,
}

impl Outgoing {
    /// A request without a deadline or any other option.
    #[inline]
    pub(crate) fn new(id: MessageId, body: Body, awaits: Awaits) -> Self {
        Self {
            id,
            body,
            deadline: None,
            awaits,
            overflow: Overflow::Wait,
            may_resend: false,
            wait_for_ready: false,
            sent_before: false,
            holder: Holder::Call,
            place: 0,
        }
    }

    /// The length of the message with its prefix.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match &self.body {
            Body::Short(message) => message.len(),
            Body::Shared(message) => message.len(),
            Body::Copied(len) => *len,
            Body::Local(request) => request.len,
        }
    }

    /// The memory that it takes while it waits: also that of short messages is bounded.
    pub(crate) fn weight(&self) -> usize {
        self.len() + size_of::<Self>()
    }

    /// How many of its bytes the queue has copied.
    pub(crate) fn copied_len(&self) -> usize {
        if let Body::Copied(len) = self.body { len } else { 0 }
    }

    /// The same request, of which only the facts are needed any more.
    pub(crate) fn without_body(&self) -> Self {
        Self { body: Body::Copied(0), ..*self }
    }

    /// Gives it memory of its own. A large message has that already, and shares it with other nodes.
    pub(crate) fn detach(&mut self) {
        if let Body::Shared(message) = &self.body
            && message.len() < LARGE
        {
            self.body = Body::Short(BytesMut::from(&message[..]));
        }
    }

    /// Whether it comes too late: its caller has given it up.
    pub(crate) fn is_late(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }

    /// Whether it may give way to a newer one.
    pub(crate) fn is_droppable(&self) -> bool {
        self.holder == Holder::Queue && matches!(self.awaits, Awaits::Handover | Awaits::Nothing)
    }

    /// Whether somebody waits for what becomes of it.
    pub(crate) fn is_awaited(&self) -> bool {
        !matches!(self.awaits, Awaits::Nothing | Awaits::NoLonger)
    }
}

/// Where the requests to a node went. Always `offered = sent + dropped + failed + queued`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueCounts {
    /// Requests that calls wanted to queue.
    pub offered: u64,
    /// Requests handed to the transport.
    pub sent: u64,
    /// One-way messages that were dropped because the queue was full, as their [`Overflow`] says.
    pub dropped: u64,
    /// Requests that the queue rejected, or that were withdrawn before they were sent: cancelled, past their deadline,
    /// failed with the connection, or left out because the node lags.
    pub failed: u64,
    /// Requests that wait now.
    pub queued: u64,
    /// Bytes that wait now.
    pub queued_bytes: u64,
}

impl Add for QueueCounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            offered: self.offered + other.offered,
            sent: self.sent + other.sent,
            dropped: self.dropped + other.dropped,
            failed: self.failed + other.failed,
            queued: self.queued + other.queued,
            queued_bytes: self.queued_bytes + other.queued_bytes,
        }
    }
}

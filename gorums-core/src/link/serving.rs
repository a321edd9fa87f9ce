//! The interface between the link and the code that handles incoming requests: a server, a member of a system, or a
//! client that can be called back.

use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tonic::Status;

use crate::id::MessageId;
use crate::link::access::Permit;
use crate::link::channel::Channel;
use crate::link::outbox::Outbox;
use crate::link::queue::LocalRequest;
use crate::transport::PeerCertificates;
use crate::wire::{self, Message};

/// While this many bytes of replies wait to be written, no more requests are started. So a client that stops reading is
/// soon no longer read from.
pub(crate) const MAX_REPLY_BYTES: usize = 1 << 20;

/// A request as it arrived.
pub(crate) struct Request {
    pub(crate) id: MessageId,
    pub(crate) content: Content,
    /// Its length on the wire.
    pub(crate) size: usize,
    pub(crate) received: Instant,
    pub(crate) deadline: Option<Instant>,
}

impl Request {
    /// Keeps a request that cannot start at once.
    pub(crate) fn of(message: &Message<'_>, received: Instant) -> Self {
        let content = Content::Received(message.to_bytes());
        let deadline = message.deadline(received);
        Self { id: MessageId::from_wire(message.id()), content, size: message.size(), received, deadline }
    }
}

/// The message of a request.
pub(crate) enum Content {
    /// A valid [`Message`].
    Received(Bytes),
    /// From a caller in this process.
    Local(Box<LocalRequest>),
    /// One that this end does not take. It is refused in its turn: so a client that does not read the answers is soon no
    /// longer read from.
    Refused(Box<Status>),
    /// Cancelled or expired before its turn.
    Cancelled,
}

impl Content {
    pub(crate) fn method(&self) -> &str {
        match self {
            Self::Received(message) => Message::parse(message).map_or("", |message| message.method()),
            Self::Local(request) => request.method,
            Self::Refused(_) | Self::Cancelled => "",
        }
    }

    /// What the caller is told if there is no handler for it.
    pub(crate) fn refusal(&self) -> Status {
        match self {
            Self::Refused(status) => Status::clone(status),
            content => wire::no_handler(content.method()),
        }
    }
}

/// Takes the requests of one stream, and starts their handlers in turn.
pub(crate) trait Dispatch: Send {
    /// Announces that requests will be [pushed](Self::push). Call [`start`](Self::start) afterwards. Until then, turns
    /// are passed on without a wake-up.
    fn begin(&mut self);

    /// Takes a request, and starts it if it is its turn. A handler that finishes at once does so here.
    fn push(&mut self, request: Request, cx: &mut Context<'_>);

    /// The same, for a request that is still a part of the received data.
    fn receive(&mut self, message: &Message<'_>, now: Instant, cx: &mut Context<'_>);

    /// The caller has given a request up.
    fn cancel(&mut self, id: MessageId);

    /// Notes that this many bytes have arrived that belong to no request.
    fn note_unused_bytes(&mut self, bytes: usize);

    /// Starts the requests whose turn it is, and drops those that have expired. A handler that finishes at once does so
    /// here; another one goes on in a task of its own.
    fn start(&mut self, cx: &mut Context<'_>);

    /// Whether a request waits and it is its turn.
    fn may_start(&self) -> bool;

    /// The size of the requests that wait.
    fn waiting_bytes(&self) -> usize;

    /// The size of the newest request that waits.
    fn newest_waiting_bytes(&self) -> usize;

    /// Whether further requests should wait elsewhere, if they can.
    fn is_crowded(&self) -> bool;

    /// No request waits or runs.
    fn is_idle(&self) -> bool;

    /// The caller has told which extensions of the wire format it understands.
    fn announced(&self, headers: &HeaderMap);

    /// The next stream may start its requests once those that have arrived here have had their turns.
    fn hand_over(&mut self);

    /// The stream has ended.
    fn close(&self);

    /// Starts the requests that still wait after the stream has ended, in turn: the one-way requests, and those before
    /// them that the caller will send again. Drops the requests behind the last one-way request, because nobody gets
    /// their replies. Resolves when the last started request has passed on its turn.
    fn finish(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// What a process offers to the nodes that it dials, so that they can call it back.
pub(crate) trait Callbacks: Send + Sync {
    /// What the process says of itself.
    fn claim(&self) -> HeaderValue;

    /// What handles the calls back that come over a channel.
    fn handling(&self, channel: Arc<Channel>) -> Arc<dyn Handling>;

    /// No call back will come any more.
    fn end(&self);
}

/// Handles the requests that come over a dialled or local channel, in order across its streams.
pub(crate) trait Handling: Send + Sync {
    /// What starts the handlers of a new stream, once those of the last one have had their turns.
    fn dispatcher(
        &self,
        outbox: Arc<Outbox>,
        certificates: Option<PeerCertificates>,
        permit: Option<Arc<Permit>>,
    ) -> Box<dyn Dispatch>;

    /// A stream has ended: what it has left to start is started.
    fn detach(&self, dispatcher: Box<dyn Dispatch>);

    /// Waits for what still runs, up to the drain timeout, and then drops it.
    fn end(&self) -> BoxFuture<'_, ()>;
}

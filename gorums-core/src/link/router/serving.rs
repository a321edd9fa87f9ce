//! The interface between the link and the code that handles incoming requests: a server, a member of a system, or a
//! client that can be called back.

use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::id::MessageId;
use crate::link::channel::Channel;
use crate::link::outbox::Outbox;
use crate::link::queue::LocalRequest;
use crate::peer::access::Permit;
use crate::transport::PeerCertificates;
use crate::wire::{self, Message};

/// While this many bytes of replies wait to be written, no more requests are started. So a client that stops reading is
/// soon no longer read from.
pub(crate) const MAX_REPLY_BYTES: usize = 1 << 20;

/// A request as it arrived.
pub(crate) struct Request {
    pub(crate) id: MessageId,
    pub(crate) content: RequestContent,
    /// The length of the request on the wire, in bytes.
    pub(crate) size: usize,
    pub(crate) received_at: Instant,
    pub(crate) deadline: Option<Instant>,
}

impl Request {
    /// Creates an owned request from a received message, so that it can wait for its turn.
    pub(crate) fn from_message(message: &Message<'_>, received: Instant) -> Self {
        let content = RequestContent::Received(message.to_bytes());
        let deadline = message.deadline(received);
        Self {
            id: MessageId::from_wire(message.id()),
            content,
            size: message.size(),
            received_at: received,
            deadline,
        }
    }
}

/// The message of a request.
pub(crate) enum RequestContent {
    /// A valid [`Message`].
    Received(Bytes),
    /// An unencoded request from a caller in this process.
    Local(Box<LocalRequest>),
    /// A request that will be refused with this status. The refusal waits for its turn, so that backpressure also stops
    /// a client that does not read its answers.
    Refused(Box<Status>),
    /// The placeholder of a request that was cancelled or has expired before its turn.
    Cancelled,
}

impl RequestContent {
    pub(crate) fn method(&self) -> &str {
        match self {
            Self::Received(message) => Message::parse(message).map_or("", |message| message.method()),
            Self::Local(request) => request.method,
            Self::Refused(_) | Self::Cancelled => "",
        }
    }

    /// The error status for a request that no handler will serve.
    pub(crate) fn refusal(&self) -> Status {
        match self {
            Self::Refused(status) => Status::clone(status),
            content => wire::no_handler(content.method()),
        }
    }
}

/// Takes the requests of one stream, and starts their handlers in turn.
pub(crate) trait Dispatch: Send {
    /// Begins a batch of [`push`](Self::push) calls, which must end with [`start`](Self::start). Meanwhile, handlers
    /// that release their turn do not wake the driver.
    fn begin(&mut self);

    /// Accepts a request, and starts its handler if the request has the turn. A handler that never waits finishes
    /// within this call.
    fn push(&mut self, request: Request, cx: &mut Context<'_>);

    /// Like [`push`](Self::push), for a request that still borrows from the receive buffer. Returns whether its handler has
    /// started and now waits, which usually means that it has woken another task.
    fn receive(&mut self, message: &Message<'_>, now: Instant, cx: &mut Context<'_>) -> bool;

    /// Cancels a request that the peer has sent, because its caller no longer waits for it.
    fn cancel(&mut self, id: MessageId);

    /// Records received bytes that belong to no request. Waiting requests may keep them in memory, by sharing their
    /// receive buffer.
    fn record_non_request_bytes(&mut self, bytes: usize);

    /// Starts the requests whose turn it is, and drops those that have expired. A handler that finishes at once does so
    /// here; another one goes on in a task of its own.
    fn start(&mut self, cx: &mut Context<'_>);

    /// Whether a waiting request can now start, or be answered as expired.
    fn can_start_handler(&self) -> bool;

    /// The total bytes of the requests that wait for their handlers to start.
    fn waiting_bytes(&self) -> usize;

    /// The size, in bytes, of the newest request that waits for its handler to start.
    fn newest_waiting_bytes(&self) -> usize;

    /// Whether so many requests wait for their turn that a caller in this process should keep further ones in its own
    /// queue.
    fn has_too_many_waiting_requests(&self) -> bool;

    /// Whether no request is waiting for its turn and no handler is running.
    fn is_idle(&self) -> bool;

    /// How many requests are unanswered, if handlers are running that may answer soon; otherwise 0.
    fn replies_to_come(&self) -> usize;

    /// Frees the tasks and the memory that only past requests have needed.
    fn trim(&mut self);

    /// Enables the protocol features that the peer has announced in its headers.
    fn apply_peer_headers(&self, headers: &HeaderMap);

    /// Replaces the metadata with which the stream was opened. Only the own node does this, because it never opens another stream.
    fn renew_connection_metadata(&self, metadata: MetadataMap);

    /// Allows the next stream to start its requests, once the requests received on this stream have had their turns.
    fn let_next_stream_start(&mut self);

    /// Tells the dispatcher that its stream has ended.
    fn close(&self);

    /// Starts the requests that still wait after the stream has ended, in turn: the one-way requests, and those before
    /// them that the caller will send again. Drops the requests behind the last one-way request, because nobody gets
    /// their replies. Resolves when the last started request has passed on its turn.
    fn finish(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// The services that this process offers to the nodes that it dials, so that they can call it back.
pub(crate) trait Callbacks: Send + Sync {
    /// The value of the node id header, with which this process identifies itself to the nodes that it dials.
    fn claim(&self) -> HeaderValue;

    /// Creates the state for handling the calls that a node makes back to this process over `channel`.
    fn handling(&self, channel: Arc<Channel>) -> Arc<dyn Handling>;
}

/// Handles the requests that come over a dialled or local channel, in order across its streams.
pub(crate) trait Handling: Send + Sync {
    /// Creates the dispatcher for a new stream. It starts handlers only after the requests of the previous stream have
    /// had their turns.
    fn dispatcher(
        &self,
        outbox: Arc<Outbox>,
        certificates: Option<PeerCertificates>,
        permit: Option<Arc<Permit>>,
    ) -> Box<dyn Dispatch>;

    /// Takes over the dispatcher of a stream that has ended, and lets it [finish](Dispatch::finish) its waiting
    /// requests.
    fn detach(&self, dispatcher: Box<dyn Dispatch>);

    /// Waits for the running handlers up to the drain timeout, and then drops those that remain.
    fn end(&self) -> BoxFuture<'_, ()>;
}

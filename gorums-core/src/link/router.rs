//! The [`MessageRouter`], which handles every message that arrives on a stream. It has three
//! responsibilities:
//!
//! 1. **It routes by sequence number.** Both ends start calls on the same stream, and the high bit of a
//!    [`MessageId`] identifies which one did. If this end started the call, [`route`](MessageRouter::route)
//!    treats the message as a reply, and delivers it through the [call table](crate::link::calls::pending).
//!    Any other message is a request or a control message from the peer.
//! 2. **It serializes local dispatch.** The local node has a router too. Its
//!    [loopback](crate::link::stream::loopback) transport passes requests to
//!    [`route_request`](MessageRouter::route_request), so they take turns like any other sender's requests.
//! 3. **It preserves FIFO order.** One task, the [driver](crate::link::stream::driver), owns the router,
//!    which passes requests to its [`Dispatch`] as they arrive. The dispatcher starts a handler only when the
//!    previous one has returned or released its turn (`server/dispatch.rs`).
//!
//! `ARCHITECTURE.md` traces each responsibility through the other modules. This file contains the routing
//! itself. The submodules handle request [`credit`], stream [`retirement`], the [`signals`] for streaming
//! calls and uploads, their [`runs`] of messages, and [`oversized`] messages.

mod credit;
mod oversized;
pub(crate) mod portion;
mod retirement;
mod runs;
pub(crate) mod serving;
mod signals;

use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tonic::{Code, Status};

use self::credit::RequestCredit;
use self::oversized::SizeLimits;
use self::portion::WAITING_HANDLER_WEIGHT;
use self::retirement::Retirement;
use self::serving::{Dispatch, MAX_REPLY_BYTES, Request};
use crate::codec::payload::Payload;
use crate::id::{Initiator, MessageId};
use crate::link::channel::Channel;
use crate::link::outbox::Outbox;
use crate::transport::announces;
use crate::wire::{self, CancelReason, DecodeError, LoadReport, Message};

/// Routes the messages of one stream. Replies go to their calls without blocking; requests are queued for
/// their handlers.
pub(crate) struct MessageRouter {
    channel: Arc<Channel>,
    outbox: Arc<Outbox>,
    /// Which end of the stream this is.
    local_end: Initiator,
    pub(super) limits: SizeLimits,
    /// Starts the handlers for the peer's requests; `None` if this end serves no requests.
    pub(super) dispatcher: Option<Box<dyn Dispatch>>,
    /// The bytes of requests discarded since this end stopped accepting them, or `None` if it still accepts
    /// them. These bytes count as waiting, so flow control makes the peer hold further requests for its next
    /// connection.
    dropped_request_bytes: Option<usize>,
    /// The total [weight](portion) of the messages routed in the driver's current pass.
    pub(super) batch_weight: usize,
    /// Whether the peer's headers have arrived.
    has_peer_headers: bool,
    pub(super) credit: RequestCredit,
    pub(super) retirement: Retirement,
}

impl MessageRouter {
    pub(crate) fn new(
        channel: Arc<Channel>,
        outbox: Arc<Outbox>,
        dispatcher: Option<Box<dyn Dispatch>>,
    ) -> Self {
        let server_limits = dispatcher.as_deref().and_then(Dispatch::server_limits);
        Self {
            local_end: channel.pool().pending().initiator(),
            limits: SizeLimits::new(&channel.pool().options().transport, server_limits),
            channel,
            outbox,
            dispatcher,
            dropped_request_bytes: None,
            batch_weight: 0,
            has_peer_headers: false,
            credit: RequestCredit::default(),
            retirement: Retirement::default(),
        }
    }

    /// Routes one message, which is a slice of `data`. If it begins a [run](runs), the rest of that is taken
    /// from the `following` bytes. An error means that the peer has violated the protocol.
    #[inline(always)]
    pub(crate) fn route(
        &mut self,
        data: &Bytes,
        message: &[u8],
        following: &mut &[u8],
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), DecodeError> {
        let mut message = Message::unread(data, message);
        message.read()?;

        let size = message.size();
        let id = MessageId::from_wire(message.id());

        if id.initiator() == self.local_end {
            let limit = self.limits.reply_metadata;
            if message.metadata_size() > limit && message.status_code().is_none() {
                return Err(DecodeError::Metadata { limit });
            }
            if size == wire::PREFIX {
                self.route_acceptance();
            } else if self.route_reply(id, &message, now) {
                *following = self.route_following_replies(&message, data, following);
            }
            self.batch_weight += 1;
            self.record_non_request_bytes(size);
        } else if size > self.limits.request_with_prefix
            || message.metadata_size() > self.limits.request_metadata
        {
            self.refuse_large_request(id, size, now, cx);
        } else if message.method_bytes().starts_with(wire::CONTROL) && self.try_handle_control(&message) {
            self.record_non_request_bytes(size);
            *following = self.route_following_chunks(&message, data, following);
        } else if let (Some(dispatcher), None) = (&mut self.dispatcher, self.dropped_request_bytes) {
            self.credit.window.record_arrival(size);
            if dispatcher.receive(&message, now, cx) {
                self.batch_weight += WAITING_HANDLER_WEIGHT;
            }
        } else {
            self.route_unserved_request(&message, now, cx);
        }
        Ok(())
    }

    /// Handles the empty message that a Go server sends in place of the [`wire::ACCEPTED`] header, if an
    /// interceptor has already sent the response headers.
    #[cold]
    fn route_acceptance(&self) {
        if let Some(dispatcher) = &self.dispatcher {
            let mut headers = HeaderMap::new();
            headers.insert(wire::ACCEPTED, HeaderValue::from(1));
            dispatcher.apply_peer_headers(&headers);
        }
    }

    /// Returns whether the message is a streamed reply, which more may follow.
    #[inline(always)]
    fn route_reply(&self, id: MessageId, message: &Message<'_>, now: Instant) -> bool {
        let Some(code) = message.status_code() else {
            return self.channel.deliver_reply(id, || Payload::Encoded(message.payload()), now);
        };
        self.route_status(id, code, message, now);
        false
    }

    /// Routes an error or the end of a reply stream.
    #[inline(never)]
    fn route_status(&self, id: MessageId, code: Code, message: &Message<'_>, now: Instant) {
        // No call uses sequence number 0. A status with that number is the response to the probe sent when
        // the stream opened, and can be ignored.
        if id.sequence() != 0 {
            self.channel.deliver_status(id, message.method(), code, || self.status_of(message), now);
        }
    }

    /// Returns an error reply's status, including its metadata.
    #[cold]
    fn status_of(&self, message: &Message<'_>) -> Status {
        let fits = message.metadata_size() <= self.limits.reply_metadata.max(wire::MAX_STATUS_METADATA);
        let metadata = message.with_metadata().filter(|_| fits).map(|message| Message::metadata(&message));
        message.status().unwrap_or_default().join(metadata.unwrap_or_default())
    }

    /// Routes a request, which will be handled after all earlier ones.
    pub(crate) fn route_request(&mut self, request: Request, cx: &mut Context<'_>) {
        if let Some(dropped_request_bytes) = &mut self.dropped_request_bytes {
            *dropped_request_bytes += request.size;
            self.dispatcher.iter().for_each(|dispatcher| dispatcher.discard(&request));
        } else if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.push(request, cx);
        } else if self.outbox.len() < MAX_REPLY_BYTES {
            let Request { id, content, .. } = request;
            self.outbox
                .push(|buf| wire::encode_status(buf, id.to_wire(), content.method(), &content.refusal()));
        }
    }

    /// Routes a request that will not reach a handler, because this end has no handlers or is discarding
    /// requests.
    #[cold]
    fn route_unserved_request(&mut self, message: &Message<'_>, now: Instant, cx: &mut Context<'_>) {
        self.credit.window.record_arrival(message.size());
        self.route_request(Request::from_message(message, now), cx);
    }

    /// Handles a control message, such as a cancellation or load report. Returns false if the message is not
    /// one.
    #[cold]
    pub(crate) fn try_handle_control(&mut self, message: &Message<'_>) -> bool {
        match message.method() {
            wire::CANCEL => {
                let reason = CancelReason::read(&message.payload());
                self.cancel(MessageId::from_wire(message.id()), reason);
            }
            // Ignore the peer's retirement while discarding requests, because a confirmation would wrongly
            // tell the peer that all of its requests were accepted.
            wire::RETIRE if self.dropped_request_bytes.is_some() => {}
            wire::RETIRE => self.retirement.peer_retired_token.cancel(),
            wire::GO_AWAY => self.retirement.go_away.record_received(),
            // Ignore load reports on a retired stream, because new calls use the next stream.
            wire::LOAD if self.is_retired() => {}
            wire::LOAD => self.channel.set_load_report(LoadReport::read(&message.payload())),
            _ => return self.try_handle_signal(message),
        }
        true
    }

    /// Cancels one of the peer's requests, because its caller has stopped waiting.
    fn cancel(&mut self, id: MessageId, reason: CancelReason) {
        if let Some(flow) = self.outbox.flows().get(id.sequence()) {
            flow.cancel();
        }
        if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.cancel(id, reason);
        }
    }

    /// Enables the protocol features that the peer has announced in its headers.
    pub(crate) fn apply_peer_headers(&mut self, headers: &HeaderMap) {
        self.has_peer_headers = true;
        self.set_peer_can_retire(announces(headers, wire::FEATURE_RETIRE));
        if announces(headers, wire::FEATURE_CREDIT) {
            self.outbox.set_supports_credit();
        }

        if let Some(report) = LoadReport::from_headers(headers).filter(|_| !self.is_retired()) {
            self.channel.set_load_report(report);
        }

        self.outbox.set_supports_cancel(announces(headers, wire::FEATURE_CANCEL));
        if let Some(dispatcher) = &self.dispatcher {
            dispatcher.apply_peer_headers(headers);
        }
    }

    /// Discards all requests that arrive from now on. Replies are still routed.
    pub(crate) fn discard_further_requests(&mut self) {
        self.dropped_request_bytes.get_or_insert(0);
    }

    pub(crate) fn has_discarded_requests(&self) -> bool {
        self.dropped_request_bytes.is_some_and(|bytes| bytes > 0)
    }

    /// See [`Dispatch::record_non_request_bytes`].
    pub(crate) fn record_non_request_bytes(&mut self, bytes: usize) {
        if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.record_non_request_bytes(bytes);
        }
    }

    /// See [`Dispatch::has_too_many_waiting_requests`].
    pub(crate) fn has_too_many_waiting_requests(&self) -> bool {
        self.dispatcher.as_ref().is_some_and(|dispatcher| dispatcher.has_too_many_waiting_requests())
    }

    /// Frees spare memory left over from past requests.
    pub(crate) fn trim(&mut self) {
        self.outbox.trim();
        if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.trim();
        }
    }

    pub(crate) fn channel(&self) -> &Arc<Channel> {
        &self.channel
    }

    pub(crate) fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }
}

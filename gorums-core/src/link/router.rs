//! Routes what arrives on a stream: replies to the calls that this end made, requests to its handlers.

pub(crate) mod portion;
pub(crate) mod serving;
mod signals;

use std::mem;
use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use http::HeaderMap;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind};
use crate::id::{Initiator, MessageId};
use crate::link::channel::Channel;
use crate::link::flow::Credit;
use crate::link::flow::requests::RequestWindow;
use crate::link::outbox::Outbox;
use crate::link::router::portion::WAITING_HANDLER_WEIGHT;
use crate::link::router::serving::{Content, Dispatch, MAX_REPLY_BYTES, Request};
use crate::transport::announces;
use crate::wire::signal::{self, Signal};
use crate::wire::{self, DecodeError, FrameError, LoadReport, Message};

/// Routes the messages of one stream. The high bit of a message's id says which end started the call, and so whether it
/// is a reply or a request. Replies go to their calls without blocking; requests are queued for their handlers.
pub(crate) struct MessageRouter {
    channel: Arc<Channel>,
    outbox: Arc<Outbox>,
    /// Which end of the stream this is.
    local_end: Initiator,
    max_metadata_size: usize,
    /// Starts the handlers for the peer's requests; `None` if this end serves no requests.
    pub(super) dispatcher: Option<Box<dyn Dispatch>>,
    /// The bytes of requests that were discarded since this end stopped taking requests; `None` before that. They count
    /// as waiting, so flow control makes the peer keep further requests for its next connection.
    dropped_request_bytes: Option<usize>,
    /// Limits the requests that this end sends, once the peer has announced the protocol feature `backlog`.
    pub(super) request_credit: Credit,
    /// The flow-control window for the peer's requests. Used only if the peer has announced the protocol feature
    /// `backlog`.
    request_window: RequestWindow,
    /// The [weight](portion) of the messages that were routed in this pass of the driver.
    pub(super) batch_weight: usize,
    /// This end sends no more requests on the stream.
    is_retired: bool,
    /// The headers of the peer have arrived.
    has_peer_headers: bool,
    /// The peer understands [`wire::RETIRE`].
    pub(super) peer_can_retire: bool,
    /// Cancelled when the peer announces that it will send no more requests on this stream.
    pub(super) peer_retired_token: CancellationToken,
    pub(super) go_away: GoAway,
}

/// Which ends have sent [`wire::GO_AWAY`].
#[derive(Default)]
pub(super) struct GoAway {
    pub(super) is_sent: bool,
    pub(super) is_received: bool,
    /// Cancelled when the peer's `GO_AWAY` arrives. `is_received` mirrors this token, because checking a token takes a
    /// lock.
    pub(super) received_token: CancellationToken,
}

impl MessageRouter {
    pub(crate) fn new(
        channel: Arc<Channel>,
        outbox: Arc<Outbox>,
        dispatcher: Option<Box<dyn Dispatch>>,
    ) -> Self {
        Self {
            local_end: channel.pool().pending().initiator(),
            max_metadata_size: channel.pool().options().transport.max_metadata_size,
            channel,
            outbox,
            dispatcher,
            dropped_request_bytes: None,
            request_credit: Credit::new(signal::REQUEST_CREDIT),
            request_window: RequestWindow::default(),
            batch_weight: 0,
            is_retired: false,
            has_peer_headers: false,
            peer_can_retire: false,
            peer_retired_token: CancellationToken::new(),
            go_away: GoAway::default(),
        }
    }

    pub(crate) fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }

    /// Stops sending requests on this stream, and tells the peer so. Queued requests wait for the next stream.
    pub(super) fn retire(&mut self) {
        self.clear_load_report();
        if !mem::replace(&mut self.is_retired, true) && self.peer_can_retire {
            self.outbox.push_control(MessageId::new(self.local_end, 0), wire::RETIRE);
        }
    }

    /// Clears the peer's load report, unless this stream is retired: the report then belongs to the stream that
    /// replaces it.
    pub(super) fn clear_load_report(&self) {
        if !self.is_retired {
            self.channel.set_load_report(LoadReport::default());
        }
    }

    /// Asks the peer to retire the stream. The peer's requests are still handled until it does so.
    pub(super) fn send_go_away(&mut self) {
        if !mem::replace(&mut self.go_away.is_sent, true) {
            self.outbox.push_control(MessageId::new(self.local_end, 0), wire::GO_AWAY);
        }
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired
    }

    pub(crate) fn channel(&self) -> &Arc<Channel> {
        &self.channel
    }

    /// Routes one message, which is a part of `data`. An error means that the peer does not speak the protocol.
    #[inline(always)]
    pub(crate) fn route(
        &mut self,
        data: &Bytes,
        message: &[u8],
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), DecodeError> {
        let mut message = Message::unread(data, message);
        message.read()?;
        let size = message.size();
        let id = MessageId::from_wire(message.id());
        let limit = self.max_metadata_size;
        let is_too_large = message.metadata_size() > limit;
        if id.initiator() == self.local_end {
            if is_too_large && message.status_code().is_none() {
                return Err(DecodeError::Metadata { limit });
            }
            self.route_reply(id, &message, now);
            self.batch_weight += 1;
            self.record_non_request_bytes(size);
        } else if is_too_large {
            self.refuse_large_metadata(id, size, now, cx);
        } else if message.method_bytes().starts_with(wire::CONTROL) && self.try_handle_control(&message) {
            self.record_non_request_bytes(size);
        } else if let (Some(dispatcher), None) = (&mut self.dispatcher, self.dropped_request_bytes) {
            self.request_window.record_arrival(size);
            if dispatcher.receive(&message, now, cx) {
                self.batch_weight += WAITING_HANDLER_WEIGHT;
            }
        } else {
            self.route_unserved_request(&message, now, cx);
        }
        Ok(())
    }

    #[cold]
    fn refuse_large_metadata(&mut self, id: MessageId, size: usize, now: Instant, cx: &mut Context<'_>) {
        let limit = self.max_metadata_size;
        let reason = format!("the metadata of the request is larger than the limit of {limit} bytes");
        self.request_window.record_arrival(size);
        self.refuse(id, reason, size, now, cx);
    }

    /// Routes a request that no handler will get, because this end has none or discards requests.
    #[cold]
    fn route_unserved_request(&mut self, message: &Message<'_>, now: Instant, cx: &mut Context<'_>) {
        self.request_window.record_arrival(message.size());
        self.route_request(Request::from_message(message, now), cx);
    }

    /// Handles a control message, such as a cancellation or load report. Returns false if the message is not one.
    #[cold]
    pub(crate) fn try_handle_control(&mut self, message: &Message<'_>) -> bool {
        match message.method() {
            wire::CANCEL => self.cancel(MessageId::from_wire(message.id())),
            // Ignore the peer's retirement while discarding requests, because confirming it would claim that all
            // requests were accepted.
            wire::RETIRE if self.dropped_request_bytes.is_some() => {}
            wire::RETIRE => self.peer_retired_token.cancel(),
            wire::GO_AWAY => {
                self.go_away.is_received = true;
                self.go_away.received_token.cancel();
            }
            // Ignore load reports on a retired stream, because new calls use the next stream.
            wire::LOAD if self.is_retired => {}
            wire::LOAD => self.channel.set_load_report(LoadReport::read(&message.payload())),
            _ => return self.try_handle_signal(message),
        }
        true
    }

    /// Cancels a request that the peer has sent, because its caller no longer waits for it.
    fn cancel(&mut self, id: MessageId) {
        if let Some(flow) = self.outbox.flows().get(id.sequence()) {
            flow.cancel();
        }
        if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.cancel(id);
        }
    }

    /// Routes a request, which is handled after those before it.
    pub(crate) fn route_request(&mut self, request: Request, cx: &mut Context<'_>) {
        if let Some(dropped_request_bytes) = &mut self.dropped_request_bytes {
            *dropped_request_bytes += request.size;
        } else if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.push(request, cx);
        } else if self.outbox.len() < MAX_REPLY_BYTES {
            let Request { id, content, .. } = request;
            self.outbox
                .push(|buf| wire::encode_status(buf, id.to_wire(), content.method(), &content.refusal()));
        }
    }

    /// Queues a refusal, which is sent when the request's turn comes. Until then, the request counts as `size` waiting
    /// bytes.
    #[cold]
    fn refuse(&mut self, id: MessageId, reason: String, size: usize, now: Instant, cx: &mut Context<'_>) {
        if let Some(flow) = self.outbox.flows().get(id.sequence()) {
            // The refused message belongs to a running flow. Fail the flow, so that an upload cannot continue with a
            // missing chunk.
            flow.fail(Status::data_loss(reason));
            return self.record_non_request_bytes(size);
        }
        let content = Content::Refused(Box::new(Status::out_of_range(reason)));
        self.route_request(Request { id, content, size, received_at: now, deadline: None }, cx);
    }

    /// Skips a message that is longer than this end accepts. This fails the call that the message belongs to, but no
    /// other call.
    #[cold]
    pub(crate) fn reject_oversized_message(
        &mut self,
        head: &[u8],
        len: usize,
        max_message_size: usize,
        now: Instant,
        cx: &mut Context<'_>,
    ) -> Result<(), FrameError> {
        let error = FrameError::TooLong { len, limit: max_message_size };
        let id = MessageId::from_wire(Message::id_of_head(head).ok_or(error)?);
        let peer = self.channel.address();
        tracing::debug!(%peer, %error, "skipped a message");
        if id.initiator() == self.local_end {
            let fault = || Fault::sent(NodeErrorKind::Decode, Some(Arc::new(error)));
            if self.channel.deliver_fault(id, "", &fault, now) {
                // Cancel the failed request, so that a node which streams its replies stops sending.
                self.channel.cancel(id);
            }
        } else if Message::method_of_head(head) == Some(signal::DATA.as_bytes()) {
            // The skipped message is a chunk, so fail its upload instead of leaving a gap. If the upload has already
            // ended, ignore the chunk.
            if let Some(flow) = self.outbox.flows().get(id.sequence()) {
                flow.fail(Status::data_loss(error.to_string()));
            }
        } else {
            self.request_window.record_arrival(wire::PREFIX + len);
            self.refuse(id, error.to_string(), wire::PREFIX + head.len(), now, cx);
        }
        Ok(())
    }

    /// See [`Dispatch::record_non_request_bytes`].
    pub(crate) fn record_non_request_bytes(&mut self, bytes: usize) {
        if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.record_non_request_bytes(bytes);
        }
    }

    #[inline(always)]
    fn route_reply(&self, id: MessageId, message: &Message<'_>, now: Instant) {
        match message.status_code() {
            Some(code) => self.route_status(id, code, message, now),
            None => _ = self.channel.deliver_reply(id, || Payload::Encoded(message.payload()), now),
        }
    }

    /// Routes an error, or the end of a stream of replies.
    #[inline(never)]
    fn route_status(&self, id: MessageId, code: Code, message: &Message<'_>, now: Instant) {
        // No call has the sequence number 0, so such a status answers a probe of the stream and can be ignored.
        if id.sequence() != 0 {
            self.channel.deliver_status(id, message.method(), code, || self.status_of(message), now);
        }
    }

    /// The status of an error reply, with its metadata.
    #[cold]
    fn status_of(&self, message: &Message<'_>) -> Status {
        let fits = message.metadata_size() <= self.max_metadata_size.max(wire::MAX_STATUS_METADATA);
        let metadata = message.with_metadata().filter(|_| fits).map(|message| Message::metadata(&message));
        message.status().unwrap_or_default().join(metadata.unwrap_or_default())
    }

    /// Enables the protocol features that the peer has announced in its headers.
    pub(crate) fn apply_peer_headers(&mut self, headers: &HeaderMap) {
        self.has_peer_headers = true;
        self.peer_can_retire = announces(headers, wire::FEATURE_RETIRE);
        if mem::take(&mut self.is_retired) {
            // The stream was retired before the peer's features were known. Retire it again, so that the peer is now
            // told.
            self.retire();
        }
        if announces(headers, wire::FEATURE_CREDIT) {
            self.outbox.set_supports_credit();
        }
        if let Some(report) = LoadReport::from_headers(headers).filter(|_| !self.is_retired) {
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

    /// Frees what only past requests have needed.
    pub(crate) fn trim(&mut self) {
        self.outbox.trim();
        if let Some(dispatcher) = &mut self.dispatcher {
            dispatcher.trim();
        }
    }

    /// The bytes of received requests that wait for their handlers to start, or were discarded during shutdown.
    pub(crate) fn waiting_request_bytes(&self) -> usize {
        let waiting = self.dispatcher.as_ref().map_or(0, |dispatcher| dispatcher.waiting_bytes());
        waiting + self.dropped_request_bytes.unwrap_or(0)
    }

    /// How many of the `waiting` bytes the peer has sent without credit.
    pub(super) fn bytes_beyond_credit(&self, waiting: usize) -> usize {
        let newest = || self.dispatcher.as_ref().map_or(0, |dispatcher| dispatcher.newest_waiting_bytes());
        self.request_window.bytes_beyond_credit(waiting, newest)
    }

    /// Sends the peer new credit for its requests that no longer wait. Returns false if the credit is too small to be
    /// worth a message.
    #[inline]
    pub(super) fn grant_request_credit(
        &mut self,
        waiting_bytes: usize,
        link_window: impl FnOnce() -> usize,
    ) -> bool {
        let Some(credit) = self.request_window.take_due_credit(waiting_bytes, link_window) else {
            return false;
        };
        self.outbox.push_signal(MessageId::new(self.local_end, 0), &Signal::BacklogCredit(credit));
        true
    }

    /// See [`Dispatch::has_too_many_waiting_requests`].
    pub(crate) fn has_too_many_waiting_requests(&self) -> bool {
        self.dispatcher.as_ref().is_some_and(|dispatcher| dispatcher.has_too_many_waiting_requests())
    }

    /// Whether the stream has no work left: no request waits or runs, and nothing remains to be sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.dispatcher.as_ref().is_none_or(|dispatcher| dispatcher.is_idle())
            && self.outbox.len() == 0
            && (self.is_retired || self.channel.with_queue(|queue| queue.is_empty()))
            && !self.is_needed_by_streaming_calls()
    }
}

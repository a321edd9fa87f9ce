//! Applies the limits of a peer to its requests. It wraps the dispatcher, so streams without limits do not pay for it.

use std::sync::Arc;
use std::task::Context;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use tokio::time::Instant;
use tonic::Status;

use crate::id::MessageId;
use crate::link::stream::serving::{Content, Dispatch, MAX_REPLY_BYTES, Request};
use crate::peer::access::{Charge, MemoryHolder, Permit, REQUEST_OVERHEAD};
use crate::server::dispatch::Dispatcher;
use crate::wire::Message;

struct Metered {
    inner: Box<Dispatcher>,
    permit: Arc<Permit>,
    waiting: Option<Charge>,
}

/// Adds the limits of the dispatcher's peer, if there are any.
pub(crate) fn with_limits(dispatcher: Dispatcher) -> Box<dyn Dispatch> {
    let inner = Box::new(dispatcher);
    match inner.session.peer().permit.clone().filter(|permit| permit.is_metered()) {
        Some(permit) => {
            Box::new(Metered { inner, waiting: permit.charge_memory(MemoryHolder::ByStream, 0), permit })
        }
        None => inner,
    }
}

impl Metered {
    fn admit(&self, id: MessageId, size: usize, now: Instant) -> Result<(), Status> {
        let Some(refused) = &self.inner.session.peer().refused else {
            return self.permit.admit_request(size, now);
        };
        let admitted = if refused.take_earlier(id) {
            Err(Status::resource_exhausted(
                "before a reconnect, this request was over the server's `peer_limits` or `max_peer_memory`; slow down, or raise them",
            ))
        } else {
            self.permit.admit_request(size, now)
        };
        admitted.inspect_err(|_| refused.record(id))
    }

    /// Answers at once, unless the peer does not read. Then the refusal waits for its turn, and uses up the peer's credit.
    #[cold]
    fn refuse(&mut self, mut request: Request, status: Status, cx: &mut Context<'_>) {
        let session = &self.inner.session;
        tracing::debug!(reason = status.message(), "refused a request");
        if session.reply_bytes() < MAX_REPLY_BYTES {
            session.reply_status(request.id, request.content.method(), &status);
            self.inner.record_non_request_bytes(request.size);
        } else {
            request.content = Content::Refused(Box::new(status));
            self.inner.push(request, cx);
        }
    }

    fn count_waiting(&mut self) {
        if let Some(waiting) = &mut self.waiting {
            waiting.set_bytes(self.inner.waiting_bytes() + REQUEST_OVERHEAD * self.inner.waiting.len());
        }
    }
}

impl Dispatch for Metered {
    fn receive(&mut self, message: &Message<'_>, now: Instant, cx: &mut Context<'_>) -> bool {
        let is_waiting = match self.admit(MessageId::from_wire(message.id()), message.size(), now) {
            Ok(()) => self.inner.receive(message, now, cx),
            Err(status) => {
                self.refuse(Request::from_message(message, now), status, cx);
                false
            }
        };
        self.count_waiting();
        is_waiting
    }

    fn push(&mut self, request: Request, cx: &mut Context<'_>) {
        match self.admit(request.id, request.size, request.received_at) {
            Ok(()) => self.inner.push(request, cx),
            Err(status) => self.refuse(request, status, cx),
        }
        self.count_waiting();
    }

    fn start(&mut self, cx: &mut Context<'_>) {
        // A request that starts is charged to its handler, and must not count twice meanwhile.
        if let Some(waiting) = self.waiting.as_mut().filter(|_| self.inner.can_start_handler()) {
            waiting.set_bytes(0);
        }
        self.inner.start(cx);
        self.count_waiting();
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, ()> {
        let Self { inner, waiting, .. } = *self;
        inner.finish().map(|()| drop(waiting)).boxed()
    }

    fn begin(&mut self) {
        self.inner.begin();
    }

    fn cancel(&mut self, id: MessageId) {
        self.inner.cancel(id);
    }

    fn record_non_request_bytes(&mut self, bytes: usize) {
        self.inner.record_non_request_bytes(bytes);
    }

    fn can_start_handler(&self) -> bool {
        self.inner.can_start_handler()
    }

    fn waiting_bytes(&self) -> usize {
        self.inner.waiting_bytes()
    }

    fn newest_waiting_bytes(&self) -> usize {
        self.inner.newest_waiting_bytes()
    }

    fn has_too_many_waiting_requests(&self) -> bool {
        self.inner.has_too_many_waiting_requests()
    }

    fn is_idle(&self) -> bool {
        self.inner.is_idle()
    }

    fn replies_to_come(&self) -> usize {
        self.inner.replies_to_come()
    }

    fn trim(&mut self) {
        self.inner.trim();
    }

    fn apply_peer_headers(&self, headers: &HeaderMap) {
        self.inner.apply_peer_headers(headers);
    }

    fn let_next_stream_start(&mut self) {
        self.inner.let_next_stream_start();
    }

    fn close(&self) {
        self.inner.close();
    }
}

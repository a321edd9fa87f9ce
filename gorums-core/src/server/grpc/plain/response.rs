//! Translates a plain gRPC call's outbox into a response: the replies become messages, and the final result
//! becomes the trailers.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body::Frame;
use tonic::Status;
use tonic::body::Body;

use super::compression::{self, ACCEPTED, GZIP};
use super::context::{GrpcContext, MAX_HEADERS, mark, remove_reserved};
use crate::error::NodeErrorKind;
use crate::peer::access::{Charge, MemoryHolder};
use crate::server::handler::active::Active;
use crate::transport::{grpc_response, write_status_within};
use crate::wire::{self, ACCEPT_ENCODING, ENCODING, Message, Messages};

/// Shorter replies are copied into a shared frame. For longer ones, a separate frame is cheaper than the
/// copy.
const COPY_BELOW_BYTES: usize = 16 << 10;

/// Waits until a reply stream has begun or the call has ended, and returns the response. Dropping the future
/// cancels the request.
pub(super) async fn begin(request: Arc<Active>, context: Arc<GrpcContext>) -> Response<Body> {
    let mut body = ResponseBody {
        compresses: context.compresses_by_default,
        request,
        context,
        frames: VecDeque::new(),
        data: BytesMut::new(),
        has_begun: false,
        outcome: None,
        has_sent_trailers: false,
    };
    poll_fn(|cx| body.poll_until(cx, |body| body.request.is_streaming() && body.has_begun)).await;

    let has_failed = matches!(body.outcome, Some(Err(_)));
    let mut response =
        if has_failed || body.context.names_encoding { head_with_encodings() } else { grpc_response() };
    let headers = body.context.take_headers();

    if has_failed && !body.has_data() && headers.is_empty() {
        // Send a trailers-only response, because gRPC clients do not retry a call after any other kind.
        response.headers_mut().extend(body.trailers());
        return response.map(|()| Body::empty());
    }

    if !headers.is_empty() {
        response.headers_mut().extend(headers);
    }
    if body.context.can_compress {
        response.headers_mut().insert(ENCODING, HeaderValue::from_static(GZIP));
    }
    response.map(|()| Body::new(body))
}

/// Builds the response for a call that fails outside its handler.
pub(in crate::server) fn refusal(status: Status) -> Response<Body> {
    let mut response = head_with_encodings();
    write_status(status, MAX_HEADERS, response.headers_mut());
    response.map(|()| Body::empty())
}

fn head_with_encodings() -> Response<()> {
    let mut response = grpc_response();
    let (name, value) =
        const { (HeaderName::from_static(ACCEPT_ENCODING), HeaderValue::from_static(ACCEPTED)) };
    response.headers_mut().insert(name, value);
    response
}

fn write_status(mut status: Status, limit: usize, headers: &mut HeaderMap) {
    remove_reserved(status.metadata_mut().as_mut());
    let is_whole = write_status_within(&status, limit, headers);
    if !is_whole && NodeErrorKind::Status(status).may_have_run() {
        headers.insert(wire::AMBIGUOUS, HeaderValue::from(1));
    }
}

struct ResponseBody {
    request: Arc<Active>,
    context: Arc<GrpcContext>,
    /// gRPC messages that are ready to be sent: first the `frames`, then the `data`.
    frames: VecDeque<Bytes>,
    data: BytesMut,
    compresses: bool,
    has_begun: bool,
    outcome: Option<Result<(), Status>>,
    has_sent_trailers: bool,
}

impl ResponseBody {
    fn has_data(&self) -> bool {
        !self.frames.is_empty() || !self.data.is_empty()
    }

    /// Reads the outbox until `is_enough` returns `true` or the call has ended.
    fn poll_until(&mut self, cx: &Context<'_>, is_enough: fn(&Self) -> bool) -> Poll<()> {
        while self.outcome.is_none() && !is_enough(self) {
            // Read the result first, so that the batch includes every reply that preceded it.
            let ending = self.context.ending.get().cloned();
            if let Some(batch) = self.context.outbox.take() {
                self.context.charge_outbox();
                self.read(batch.freeze());
            }

            if matches!(ending, Some(Ok(()))) && self.request.info.call_type.is_one_way() {
                self.add_reply(Bytes::new());
            }
            self.outcome = ending;

            // Check the result again after registering the waker, because the wake-up is lost if the outbox
            // has been discarded.
            if self.outcome.is_none()
                && !is_enough(self)
                && self.context.outbox.park(cx.waker(), 0)
                && self.context.ending.get().is_none()
            {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    fn read(&mut self, batch: Bytes) {
        let mut envelopes = Messages::new(usize::MAX);
        envelopes.add(batch);

        // This process encoded the envelopes, so they are complete and valid.
        while let Ok(Some(envelope)) = envelopes.next_message()
            && let Ok(message) = Message::parse(&envelope)
        {
            match message.method() {
                method if method == self.request.info.method => self.add_reply(message.payload()),
                mark::BEGIN => self.has_begun = true,
                mark::COMPRESSED => self.compresses = true,
                mark::UNCOMPRESSED => self.compresses = false,
                // Ignore upload credit, because HTTP/2 flow control already paces the client.
                _ => {}
            }
        }
    }

    fn add_reply(&mut self, reply: Bytes) {
        let compressed = if self.compresses { compression::compress(&reply) } else { None };
        let (flag, message) = match compressed {
            Some(compressed) => (1, Bytes::from(compressed)),
            None => (0, reply),
        };

        let is_copied = message.len() < COPY_BELOW_BYTES;
        self.data.reserve(wire::PREFIX + if is_copied { message.len() } else { 0 });
        self.data.put_u8(flag);
        self.data.put_u32(message.len() as u32);
        if is_copied {
            self.data.put_slice(&message);
        } else {
            let frames = [self.take_data(), self.charged(message)];
            self.frames.extend(frames);
        }

        self.has_begun = true;
    }

    fn take_data(&mut self) -> Bytes {
        let data = mem::take(&mut self.data).freeze();
        self.charged(data)
    }

    fn charged(&self, data: Bytes) -> Bytes {
        match self.context.permit.charge_memory(MemoryHolder::ByStream, data.len()) {
            Some(charge) => Bytes::from_owner(ChargedData { data, _charge: charge }),
            None => data,
        }
    }

    fn trailers(&mut self) -> HeaderMap {
        self.has_sent_trailers = true;
        let mut trailers = self.context.take_trailers();

        if let Some(Err(mut status)) = self.outcome.clone() {
            // The handler's trailers count towards the size of the status.
            trailers.extend(mem::take(status.metadata_mut().as_mut()));
            *status.metadata_mut().as_mut() = mem::take(&mut trailers);
            write_status(status, self.context.max_headers(), &mut trailers);
        } else {
            trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
        }
        trailers
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_sent_trailers {
            return Poll::Ready(None);
        }

        ready!(self.poll_until(cx, Self::has_data));
        let data = self.frames.pop_front().unwrap_or_else(|| self.take_data());
        let frame = if data.is_empty() { Frame::trailers(self.trailers()) } else { Frame::data(data) };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.has_sent_trailers
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        // A stream can have its result while replies are still in the outbox, or a task is still sending.
        if self.outcome.is_none() || self.request.is_streaming() {
            self.context.cancel(&self.request);
        }
    }
}

/// Replies that count towards `max_peer_memory` until they are written.
struct ChargedData {
    data: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

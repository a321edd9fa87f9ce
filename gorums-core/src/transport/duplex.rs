//! One HTTP/2 stream as a duplex of byte batches. Its data travels in [lean frames](super::lean) if both ends use them.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::{Reason, RecvStream, SendStream};
use http::HeaderMap;
use tonic::{Code, Status};

use crate::error::StreamStatus;
#[cfg(feature = "_mount")]
use crate::transport::body::{self, ResponseBody};
use crate::transport::lean::LeanStream;
use crate::transport::sink::Sink;
use crate::transport::status::{read_error, write_status};
use crate::transport::{Hop, MAX_FRAME, STREAM_WINDOW, SharedTraffic, Traffic, TransportError};
use crate::wire;

/// `h2` makes a system call for each long frame. Below this length, it costs less to copy pieces into one.
const OWN_FRAME: usize = 128 << 10;

/// The two directions of a node stream.
pub(crate) struct Duplex {
    sink: Sink,
    source: Source,
    /// Absent once it is known that the peer does not use lean frames.
    lean: Option<LeanStream>,
    /// Whether [`poll_end`](Self::poll_end) waits for `h2`, so that nothing but lean frames can have come.
    is_end_watched: bool,
    hop: Hop,
    /// Room that was asked for and not used.
    asked: usize,
    max_frame: usize,
    /// The most credit that the peer has granted.
    window: usize,
    has_grown: bool,
    traffic: Traffic,
    /// Present for the dialled stream of an order key.
    shared_traffic: Option<SharedTraffic>,
    /// Present in a simulation.
    #[cfg(feature = "testing")]
    tap: Option<Box<dyn crate::probe::Tap>>,
}

enum Source {
    /// A Go server sends its headers only together with its first message.
    AwaitsHeaders(ResponseFuture),
    Open(RecvStream),
    #[cfg(feature = "_mount")]
    Body(body::Reader),
}

/// What comes from the peer.
pub(crate) enum Received {
    /// The peer has answered the request for a stream.
    Headers(HeaderMap),
    Data(Bytes),
}

impl Duplex {
    pub(super) fn opened(
        sink: SendStream<Bytes>,
        response: ResponseFuture,
        lean: LeanStream,
        shared_traffic: Option<SharedTraffic>,
    ) -> Self {
        Self { shared_traffic, ..Self::new(Sink::Http2(sink), Source::AwaitsHeaders(response), Some(lean)) }
    }

    pub(crate) fn accepted(sink: SendStream<Bytes>, source: RecvStream, lean: LeanStream) -> Self {
        Self::new(Sink::Http2(sink), Source::Open(source), Some(lean))
    }

    /// A stream that another HTTP server has accepted, and the body of its response.
    #[cfg(feature = "_mount")]
    pub(crate) fn mounted(request: tonic::body::Body) -> (Self, ResponseBody) {
        let (writer, response) = body::pipe();
        let source = Source::Body(body::Reader::new(request));
        (Self::new(Sink::Body(writer), source, None), response)
    }

    fn new(sink: Sink, source: Source, lean: Option<LeanStream>) -> Self {
        Self {
            sink,
            source,
            hop: lean.as_ref().map(|lean| lean.socket.hop()).unwrap_or_default(),
            lean,
            is_end_watched: false,
            asked: 0,
            max_frame: MAX_FRAME as usize,
            window: 0,
            has_grown: false,
            traffic: Traffic::default(),
            shared_traffic: None,
            #[cfg(feature = "testing")]
            tap: None,
        }
    }

    /// In a simulation, traces the messages of this end of the stream. `name` is the stream's header [`wire::STREAM`].
    #[cfg(feature = "testing")]
    pub(crate) fn traced(mut self, name: Option<&http::HeaderValue>, end: crate::id::Initiator) -> Self {
        self.tap = name.and_then(|name| crate::probe::tap(name.as_bytes(), end));
        self
    }

    /// Settles which frames carry the data. To be called when the peer has been heard, before anything is sent.
    pub(crate) fn negotiated(&mut self) {
        self.lean.take_if(|lean| !lean.is_used());
    }

    /// What has happened on the stream so far.
    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// How many bytes can be sent now, if there are more than `above`. Asks for room for up to `wanted`.
    pub(crate) fn poll_room(
        &mut self,
        cx: &mut Context<'_>,
        above: usize,
        wanted: usize,
    ) -> Poll<Result<usize, TransportError>> {
        if let Some(lean) = &self.lean {
            let room;
            (room, self.max_frame) = ready!(lean.poll_room(above, cx));
            if room > self.window {
                (self.window, self.has_grown) = (room, true);
            }
            return Poll::Ready(Ok(room.min(wanted)));
        }
        self.asked = wanted;
        self.sink.poll_room(cx, above, wanted)
    }

    /// The longest frame that should be sent now.
    pub(crate) fn max_frame(&self) -> usize {
        self.max_frame
    }

    /// The size of the peer's window, if it has grown since the last call.
    pub(crate) fn take_grown_window(&mut self) -> Option<usize> {
        std::mem::take(&mut self.has_grown).then_some(self.window)
    }

    /// Asks for no more room than has been used.
    pub(crate) fn give_room_back(&mut self) {
        if std::mem::take(&mut self.asked) > 0 {
            self.sink.give_room_back();
        }
    }

    /// An error once the stream was reset or its connection has ended.
    pub(crate) fn poll_gone(&mut self, cx: &mut Context<'_>) -> Result<(), TransportError> {
        self.sink.poll_gone(cx)
    }

    /// Sends bytes for which there is room, at most a [frame](Self::max_frame) of them.
    pub(crate) fn send(&mut self, pieces: &[Bytes]) -> Result<(), TransportError> {
        self.traffic.sent += 1;
        #[cfg(feature = "testing")]
        if let Some(tap) = &mut self.tap {
            tap.sent(pieces);
        }
        if let Some(lean) = &self.lean {
            lean.send(pieces);
            return Ok(());
        }
        // Lean frames lead to a Rust node, which takes any number of pings.
        self.shared_traffic.iter().for_each(SharedTraffic::record_sent);
        for run in pieces.chunk_by(|first, second| first.len().max(second.len()) < OWN_FRAME) {
            let data = if let [only] = run { only.clone() } else { run.concat().into() };
            self.asked = self.asked.saturating_sub(data.len());
            self.sink.send(data)?;
        }
        Ok(())
    }

    /// Sends the end of this direction: what was sent before still arrives.
    pub(crate) fn finish(&mut self) {
        self.sink.finish(None);
    }

    /// Sends the end of this direction as a gRPC server does, with a status.
    pub(crate) fn finish_with_status(&mut self, status: &Status) {
        let mut trailers = HeaderMap::new();
        write_status(status, &self.hop, &mut trailers);
        self.sink.finish(Some(trailers));
    }

    /// Frees memory that only past traffic has needed.
    pub(crate) fn trim(&self) {
        self.lean.iter().for_each(LeanStream::trim);
    }

    /// Gives the stream up.
    pub(crate) fn reset(&mut self) {
        self.sink.reset();
    }

    pub(crate) fn hop(&self) -> &Hop {
        &self.hop
    }

    /// The headers with which the server accepts the stream; `None` if they were read before.
    pub(crate) fn poll_headers(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<HeaderMap>, TransportError>> {
        let Source::AwaitsHeaders(response) = &mut self.source else { return Poll::Ready(Ok(None)) };
        let (head, body) = ready!(Pin::new(response).poll(cx))?.into_parts();
        if head.status == http::StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE {
            let status = Status::out_of_range(
                "the metadata of the configuration is larger than the server's `max_metadata_size`",
            );
            return Poll::Ready(Err(TransportError::Status(StreamStatus::new(status, true))));
        }
        if head.status != http::StatusCode::OK {
            return Poll::Ready(Err(TransportError::NotGorums(head.status)));
        }
        if let Some(status) = read_error(&head.headers) {
            return Poll::Ready(Err(ended_by(status, &head.headers)));
        }
        self.source = Source::Open(body);
        self.traffic.received += 1;
        self.shared_traffic.iter().for_each(SharedTraffic::record_received);
        self.traffic.announced = head.headers.contains_key(wire::FEATURES);
        self.traffic.is_direct = self.hop.is_rust_node();
        Poll::Ready(Ok(Some(head.headers)))
    }

    /// Why the server has ended the stream. To be called after its last data.
    pub(crate) fn ending(&mut self, cx: &mut Context<'_>) -> TransportError {
        if let Source::Open(body) = &mut self.source
            && let Poll::Ready(Ok(Some(trailers))) = body.poll_trailers(cx)
            && let Some(status) = read_error(&trailers)
        {
            return TransportError::Status(StreamStatus::new(status, false));
        }
        TransportError::Ended
    }

    /// Ready when [`poll_receive`](Self::poll_receive) has to look for the end of a stream with lean frames. Until then, that
    /// method leaves `h2` alone, which saves a lock and several cache misses for each batch.
    pub(crate) fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), TransportError>> {
        let (Source::Open(body), Some(_)) = (&mut self.source, &self.lean) else { return Poll::Pending };
        // `h2` reports an end or an error again when it is asked again.
        let polled = body.poll_data(cx);
        self.is_end_watched = polled.is_pending();
        polled.map(|next| match next {
            Some(Ok(data)) if !data.is_empty() => Err(h2::Error::from(Reason::PROTOCOL_ERROR).into()),
            _ => Ok(()),
        })
    }

    /// What comes next; `None` after the last.
    pub(crate) fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Received>, TransportError>> {
        match &mut self.source {
            Source::AwaitsHeaders(_) => {
                self.poll_headers(cx).map_ok(|headers| headers.map(Received::Headers))
            }
            Source::Open(body) => {
                let lean = |cx: &mut Context<'_>| self.lean.as_ref().map(|lean| lean.poll_receive(cx));
                let data = match lean(cx) {
                    Some(Poll::Ready(data)) => Some(data),
                    _ if self.is_end_watched => return Poll::Pending,
                    // Lean frames may have come meanwhile, in front of the end of the stream.
                    _ => match (ready!(body.poll_data(cx)), lean(cx)) {
                        (Some(Ok(data)), Some(_)) if !data.is_empty() => {
                            return Poll::Ready(Err(h2::Error::from(Reason::PROTOCOL_ERROR).into()));
                        }
                        (_, Some(Poll::Ready(data))) => Some(data),
                        (Some(Ok(data)), _) => {
                            self.shared_traffic.iter().for_each(SharedTraffic::record_received);
                            Some(data)
                        }
                        (next, _) => next.transpose()?,
                    },
                };
                self.traffic.received += u64::from(data.is_some());
                Poll::Ready(Ok(data.map(Received::Data)))
            }
            #[cfg(feature = "_mount")]
            Source::Body(reader) => {
                let data = reader.poll_data(cx);
                if data.is_pending() {
                    // A reader that has paused would not notice the end.
                    self.sink.poll_gone(cx)?;
                }
                data.map_ok(|data| data.map(Received::Data))
            }
        }
    }

    /// Tells a simulation that so many bytes of messages have arrived.
    #[cfg(feature = "testing")]
    pub(crate) fn trace_received(&mut self, len: usize) {
        if let Some(tap) = &mut self.tap {
            tap.received(len);
        }
    }

    /// The size of the window that this end grants.
    pub(crate) fn receive_window(&self) -> usize {
        self.lean.as_ref().and_then(LeanStream::receive_window).unwrap_or(STREAM_WINDOW as usize)
    }

    /// The bytes that have arrived and were not read. `unreleased` bytes were read, and not [released](Self::release).
    pub(crate) fn unread(&mut self, unreleased: usize) -> usize {
        match (&self.lean, &mut self.source) {
            (Some(lean), _) => lean.unread(),
            (None, Source::Open(body)) => body.flow_control().used_capacity().saturating_sub(unreleased),
            (None, _) => 0,
        }
    }

    /// The peer may send this many bytes more.
    pub(crate) fn release(&mut self, bytes: usize) {
        match (&self.lean, &mut self.source) {
            (Some(lean), _) => lean.release(bytes),
            // Fails only if more is released than was received, which the driver's count excludes.
            (None, Source::Open(body)) => drop(body.flow_control().release_capacity(bytes)),
            #[cfg(feature = "_mount")]
            (None, Source::Body(reader)) => reader.release(bytes),
            (None, Source::AwaitsHeaders(_)) => {}
        }
    }
}

/// What a status in place of a node stream means. A server of ours marks those that it gives before it takes any request,
/// and a server that does not know of node streams has none to take. All others may be the end of a stream on which
/// requests were handled.
fn ended_by(status: Status, headers: &HeaderMap) -> TransportError {
    let is_refusal = headers.contains_key(wire::FEATURES) || status.code() == Code::Unimplemented;
    TransportError::Status(StreamStatus::new(status, is_refusal))
}

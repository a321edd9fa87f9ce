//! Adapts an HTTP/2 stream into a request body that a service can read.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::RecvStream;
use http_body::{Body, Frame};
use tonic::Status;

use crate::util::sync::Mutex;

/// A request body. Reading it releases flow control capacity, so that the client can send more.
///
/// A service may move the body to a task that outlives the call. The call therefore holds a [`BodyGuard`],
/// which ends the body when the call ends.
pub(super) struct RequestBody(Arc<Mutex<Inbound>>);

/// Ends a request body when dropped.
pub(super) struct BodyGuard(Arc<Mutex<Inbound>>);

struct Inbound {
    source: Source,
    /// Wakes the task that is waiting for more data.
    reader: Option<Waker>,
}

enum Source {
    Open(RecvStream),
    /// The call ended before the body was fully read.
    Cut,
    Ended,
}

impl RequestBody {
    pub(super) fn new(stream: RecvStream) -> (Self, BodyGuard) {
        let inbound = Arc::new(Mutex::new(Inbound { source: Source::Open(stream), reader: None }));
        (Self(inbound.clone()), BodyGuard(inbound))
    }
}

impl Drop for BodyGuard {
    fn drop(&mut self) {
        let mut inbound = self.0.lock();
        let stream = match inbound.source {
            Source::Open(_) => Some(std::mem::replace(&mut inbound.source, Source::Cut)),
            Source::Cut | Source::Ended => None,
        };
        let reader = inbound.reader.take();

        drop(inbound);
        drop(stream);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl Inbound {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let stream = match &mut self.source {
            Source::Open(stream) => stream,
            Source::Cut => {
                self.source = Source::Ended;
                return Poll::Ready(Some(Err(Status::aborted("the call has ended"))));
            }
            Source::Ended => return Poll::Ready(None),
        };

        let frame = match ready!(stream.poll_data(cx)) {
            Some(Ok(data)) => {
                // Fails only if more is released than was received.
                let _ = stream.flow_control().release_capacity(data.len());
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            Some(Err(error)) => Some(Err(lost(&error))),
            None => match ready!(stream.poll_trailers(cx)) {
                Ok(trailers) => trailers.map(|trailers| Ok(Frame::trailers(trailers))),
                Err(error) => Some(Err(lost(&error))),
            },
        };

        self.source = Source::Ended;
        Poll::Ready(frame)
    }
}

/// Converts a stream error to a status. This avoids `CANCELLED`, which tonic presents to handlers as a normal
/// end of the client's messages.
fn lost(error: &h2::Error) -> Status {
    if error.is_reset() {
        Status::aborted(format!("the client cancelled the call: {error}"))
    } else {
        Status::unavailable(format!("the connection was lost: {error}"))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut inbound = self.0.lock();
        let polled = inbound.poll(cx);
        inbound.reader = polled.is_pending().then(|| cx.waker().clone());
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.0.lock().source {
            Source::Open(stream) => stream.is_end_stream(),
            Source::Cut => false,
            Source::Ended => true,
        }
    }
}

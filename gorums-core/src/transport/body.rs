//! Runs a node stream over a request body and a response body, when a host server owns the connection.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame};
use tonic::Status;

use crate::transport::{MAX_FRAME, STREAM_WINDOW, TransportError};
use crate::util::sync::Mutex;

/// How many bytes may be queued for the host server, which also has its own buffer.
const SEND_BUFFER: usize = 2 * MAX_FRAME as usize;

/// Reads the request body.
///
/// The host server releases flow-control window as soon as data is read. To apply backpressure, reading
/// pauses while a full window is unreleased. This only happens with clients that do not support [request
/// credit](crate::link::flow::requests).
pub(super) struct Reader {
    body: tonic::body::Body,
    unreleased: usize,
    paused: Option<Waker>,
}

impl Reader {
    pub(super) fn new(body: tonic::body::Body) -> Self {
        Self { body, unreleased: 0, paused: None }
    }

    pub(super) fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, TransportError>> {
        if self.unreleased >= STREAM_WINDOW as usize {
            self.paused = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose();
        let frame = frame.map_err(|status| TransportError::Host(status.message().to_owned()))?;

        // Trailers end the body, too.
        let data = frame.and_then(|frame| frame.into_data().ok());
        self.unreleased += data.as_ref().map_or(0, Bytes::len);
        Poll::Ready(Ok(data))
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.unreleased -= bytes;
        self.paused.take().into_iter().for_each(Waker::wake);
    }
}

/// The frames in transit from a [`Writer`] to its [`ResponseBody`].
#[derive(Default)]
struct Pipe {
    frames: VecDeque<Frame<Bytes>>,
    len: usize,
    end: Option<End>,
    /// Whether the host server has dropped the body, because the stream or its connection has ended.
    is_gone: bool,
    writer: Option<Waker>,
    host: Option<Waker>,
}

#[derive(Clone, Copy)]
enum End {
    Finished,
    Reset,
}

pub(super) fn pipe() -> (Writer, ResponseBody) {
    let pipe = Arc::<Mutex<Pipe>>::default();
    (Writer(pipe.clone()), ResponseBody(pipe))
}

/// Writes the response body. Dropping the writer resets the stream, unless it has finished.
pub(super) struct Writer(Arc<Mutex<Pipe>>);

impl Writer {
    /// Returns how many bytes can be sent, or an error if the stream has ended. The task is woken when the
    /// stream ends, or when a full buffer has room again.
    pub(super) fn room(&self, cx: &Context<'_>) -> Result<usize, TransportError> {
        let mut pipe = self.0.lock();
        if pipe.is_gone {
            return Err(TransportError::Ended);
        }
        pipe.writer = Some(cx.waker().clone());
        Ok(SEND_BUFFER.saturating_sub(pipe.len))
    }

    pub(super) fn send(&self, data: Bytes) {
        self.push(Some(Frame::data(data)), None);
    }

    pub(super) fn finish(&self, trailers: Option<HeaderMap>) {
        self.push(trailers.map(Frame::trailers), Some(End::Finished));
    }

    pub(super) fn reset(&self) {
        self.push(None, Some(End::Reset));
    }

    fn push(&self, frame: Option<Frame<Bytes>>, end: Option<End>) {
        let mut pipe = self.0.lock();
        if pipe.end.is_some() {
            return;
        }

        pipe.len += frame.as_ref().map_or(0, len);
        pipe.frames.extend(frame);
        pipe.end = end;

        let host = pipe.host.take();
        drop(pipe);
        host.into_iter().for_each(Waker::wake);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.reset();
    }
}

/// The response body, which the host server sends.
pub(crate) struct ResponseBody(Arc<Mutex<Pipe>>);

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut pipe = self.0.lock();
        let Some(frame) = pipe.frames.pop_front() else {
            pipe.host = Some(cx.waker().clone());
            return match pipe.end {
                None => Poll::Pending,
                Some(End::Finished) => Poll::Ready(None),
                Some(End::Reset) => {
                    Poll::Ready(Some(Err(Status::cancelled("the node stream was abandoned"))))
                }
            };
        };

        let was_full = pipe.len >= SEND_BUFFER;
        pipe.len -= len(&frame);

        let writer = pipe.writer.take_if(|_| was_full);
        drop(pipe);
        writer.into_iter().for_each(Waker::wake);
        Poll::Ready(Some(Ok(frame)))
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        let mut pipe = self.0.lock();
        pipe.is_gone = true;
        let writer = pipe.writer.take();
        drop(pipe);
        writer.into_iter().for_each(Waker::wake);
    }
}

fn len(frame: &Frame<Bytes>) -> usize {
    frame.data_ref().map_or(0, Bytes::len)
}

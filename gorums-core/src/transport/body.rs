//! A node stream whose connection belongs to another HTTP server: the body of a request, and that of its response.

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

/// How much waits for the host to take it. The host has a buffer of its own.
const SEND_BUFFER: usize = 2 * MAX_FRAME as usize;

/// Reads the body of the request.
///
/// The host returns window for all that is read. So reading pauses while the stream keeps a whole window back, which it
/// does only for a client without [credit for requests](crate::link::flow::requests).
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

/// What is on its way from a [`Writer`] to its [`ResponseBody`].
#[derive(Default)]
struct Pipe {
    frames: VecDeque<Frame<Bytes>>,
    len: usize,
    end: Option<End>,
    /// The host has dropped the body, because the stream or its connection has ended.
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

/// Writes the body of the response. Dropping it resets a stream that is not finished.
pub(super) struct Writer(Arc<Mutex<Pipe>>);

impl Writer {
    /// How many bytes can be sent, or an error once the stream is gone. Has the task woken when that happens, and when a
    /// full buffer has room again.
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

/// The body of the response, which the host sends.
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
                Some(End::Reset) => Poll::Ready(Some(Err(Status::cancelled("the node stream was given up")))),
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

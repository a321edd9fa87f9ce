//! The side of a socket that `h2` reads and writes. If lean frames are not in use, `h2`'s I/O passes straight
//! through to the byte stream.

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{FRAME, State, park};
use crate::transport::lean::frame::{HEAD, HEADERS, Head, PREFACE, SETTING};
use crate::transport::lean::{Side, Socket};

/// The socket as `h2` sees it, with lean frames filtered out.
pub(in crate::transport::lean) struct Http2Io(pub(in crate::transport::lean) Socket);

impl AsyncRead for Http2Io {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.0.with(|state| state.poll_read_http2(cx, buf))
    }
}

impl AsyncWrite for Http2Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.with(|state| state.poll_write_http2(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.0.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.with(|state| state.poll_flush_http2(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.with(|state| {
            ready!(state.poll_flush_http2(cx))?;
            let closed = Pin::new(&mut state.io).poll_shutdown(cx);
            if closed.is_ready() { closed } else { park(&mut state.http2.writer, cx) }
        })
    }
}

impl Drop for Http2Io {
    fn drop(&mut self) {
        drop(self.0.with(State::disconnect));
    }
}

/// The buffers between the socket and `h2`.
#[derive(Default)]
pub(super) struct Http2 {
    pub(super) received: BytesMut,
    /// Output from `h2` that does not form a complete frame yet.
    partial: BytesMut,
    /// Whether `h2` has yet to write its first frame, into which the lean frames setting is inserted.
    announces: bool,
    /// The value that [`State::written`] will have once all of `h2`'s frames have been written.
    sent_at: u64,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl Http2 {
    pub(super) fn new(announces: bool) -> Self {
        Self { announces, ..Self::default() }
    }
}

impl State {
    fn poll_read_http2(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.http2.received.is_empty() {
            match self.parser.is_lean() {
                _ if self.has_ended => return Poll::Ready(self.error.take().map_or(Ok(()), Err)),
                None => {
                    ready!(self.poll_read(cx));
                    if self.is_lean() {
                        // From now on, `State::poll` does the reading.
                        self.woken.push(self.waker.clone());
                    }
                }
                Some(false) => {
                    let before = buf.filled().len();
                    let polled = Pin::new(&mut self.io).poll_read(cx, buf);
                    self.hop_reader.read(&buf.filled()[before..]);
                    return polled;
                }
                Some(true) => return park(&mut self.http2.reader, cx),
            }
        }

        let received = &mut self.http2.received;
        // `State::poll` stops reading while this buffer is full, so wake it up.
        if received.len() >= FRAME {
            self.woken.push(self.waker.clone());
        }
        buf.put_slice(&received.split_to(buf.remaining().min(received.len())));
        Poll::Ready(Ok(()))
    }

    fn poll_write_http2(&mut self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.http2.sent_at > self.written {
            ready!(self.poll_flush_http2(cx))?;
        }

        let Http2 { partial, announces, sent_at, .. } = &mut self.http2;
        if self.parser.is_lean() == Some(false) && !*announces && partial.is_empty() {
            return Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        }

        for buf in bufs {
            partial.extend_from_slice(buf);
        }

        let mut start = if *announces && self.side == Side::Client { PREFACE } else { 0 };
        while let Some(head) = partial.get(start..).and_then(Head::of_whole_frame) {
            let mut frame = partial.split_to(start + HEAD + head.len);
            if mem::take(announces) {
                // Copy any preface, then insert the announcement as the frame's first setting.
                self.output.extend_from_slice(&frame.split_to(mem::take(&mut start)));
                self.output.extend_from_slice(&Head { len: SETTING.len() + head.len, ..head }.to_bytes());
                self.output.extend_from_slice(&SETTING);
                frame.advance(HEAD);
            }
            self.output.extend_from_slice(&frame);

            if head.kind == HEADERS && head.stream > self.begun {
                self.begun = head.stream;
                self.woken.extend(self.streams.get_mut(head.stream).and_then(|stream| stream.writer.take()));
            }
            *sent_at = self.written + self.output.len() as u64;
        }

        Poll::Ready(Ok(bufs.iter().map(|buf| buf.len()).sum()))
    }

    fn poll_flush_http2(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_lean() {
            // If the flush is pending, save the waker, because the connection may switch to lean frames
            // before the flush completes.
            self.http2.writer = None;
            let flushed = self.poll_write(cx);
            return if flushed.is_ready() { flushed } else { park(&mut self.http2.writer, cx) };
        }

        self.write();
        if self.http2.sent_at <= self.written {
            Poll::Ready(Ok(()))
        } else {
            park(&mut self.http2.writer, cx)
        }
    }
}

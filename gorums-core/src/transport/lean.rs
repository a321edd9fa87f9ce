//! Lean frames: between two Rust nodes, the data of node streams bypasses the `h2` crate.
//!
//! A [`Socket`] sits between `h2` and the byte stream. Each end announces lean frames in its first settings. If both have,
//! the socket reads and writes the data of node streams itself, in [frames](frame) that extend HTTP/2, and `h2` gets the rest:
//! headers, ends of streams, pings, and gRPC calls. Otherwise, `h2` gets everything. `docs/guide/src/design.md` has the
//! reasons and the format.

pub(super) mod frame;
#[cfg(test)]
mod oracle;
mod parser;
mod state;
mod streams;
mod tuning;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::state::State;
use crate::sync::{Mutex, MutexGuard};
use crate::transport::{BoxedIo, Hop};

/// Which end of a connection this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Client,
    Server { max_streams: u32 },
}

/// The byte stream of a connection, shared by `h2` and the node streams.
#[derive(Clone)]
pub(super) struct Socket(Arc<Mutex<State>>);

impl Socket {
    /// Returns the socket, and the byte stream for `h2`. Dropping that one closes the socket.
    pub(super) fn new(io: BoxedIo, side: Side, offers: bool) -> (Self, BoxedIo) {
        let socket = Self(Arc::new(Mutex::new(State::new(io, side, offers))));
        (socket.clone(), Box::new(Http2Io(socket)))
    }

    /// Reads and writes lean frames, if they are in use. `h2` reports the errors.
    pub(super) fn poll(&self, cx: &mut Context<'_>) {
        self.with(|state| state.poll(cx));
    }

    /// The other end of the connection.
    pub(super) fn hop(&self) -> Hop {
        self.0.lock().hop_reader.hop()
    }

    /// A ping has taken this long.
    pub(super) fn pinged(&self, time: Duration) {
        let mut state = self.0.lock();
        state.round_trip = Some(state.round_trip.map_or(time, |shortest| shortest.min(time)));
    }

    /// The lean frames of a stream of HTTP/2. A server calls this for each stream that it accepts, in their order.
    pub(super) fn stream(&self, id: u32) -> LeanStream {
        self.with(|state| state.open(id));
        LeanStream { socket: self.clone(), id }
    }

    #[inline]
    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = change(&mut state);
        if !state.woken.is_empty() {
            unlock_and_wake(state);
        }
        result
    }
}

fn unlock_and_wake(mut state: MutexGuard<'_, State>) {
    let woken = std::mem::take(&mut state.woken);
    drop(state);
    woken.into_iter().for_each(Waker::wake);
}

/// The data of one node stream.
pub(crate) struct LeanStream {
    socket: Socket,
    id: u32,
}

impl LeanStream {
    /// Whether both ends use lean frames. Known once anything has come from the peer.
    pub(super) fn is_used(&self) -> bool {
        self.socket.0.lock().is_lean()
    }

    pub(super) fn poll_receive(&self, cx: &mut Context<'_>) -> Poll<Bytes> {
        self.socket.with(|state| state.poll_receive(self.id, cx))
    }

    /// The size of the window that this end grants, while the stream is open.
    pub(super) fn receive_window(&self) -> Option<usize> {
        self.socket.0.lock().receive_window(self.id)
    }

    /// The bytes that have arrived and were not read.
    pub(super) fn unread(&self) -> usize {
        self.socket.0.lock().unread(self.id)
    }

    /// Frees the spare memory of the connection.
    pub(super) fn trim(&self) {
        self.socket.with(State::trim);
    }

    /// The peer may send this many bytes more.
    pub(super) fn release(&self, bytes: usize) {
        self.socket.with(|state| state.release(self.id, bytes));
    }

    /// How many bytes the peer takes, if these are more than `above`, and a frame can be sent; and the length of a frame.
    pub(super) fn poll_room(&self, above: usize, cx: &mut Context<'_>) -> Poll<(usize, usize)> {
        self.socket.with(|state| state.poll_room(self.id, above, cx))
    }

    /// Sends these pieces as one frame, for which there is room.
    pub(super) fn send(&self, pieces: &[impl AsRef<[u8]>]) {
        self.socket.with(|state| state.send(self.id, pieces));
    }
}

impl Drop for LeanStream {
    fn drop(&mut self) {
        self.socket.with(|state| state.close(self.id));
    }
}

/// The socket as `h2` sees it: without lean frames.
struct Http2Io(Socket);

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
        self.0.with(|state| state.poll_shutdown_http2(cx))
    }
}

impl Drop for Http2Io {
    fn drop(&mut self) {
        drop(self.0.with(State::disconnect));
    }
}

#[cfg(test)]
mod tests;

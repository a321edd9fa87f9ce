//! Lean frames: between two Rust nodes, the data of node streams bypasses the `h2` crate.
//!
//! A [`Socket`] sits between `h2` and the byte stream. Each end announces lean frames in its first settings. If both have,
//! the socket reads and writes the data of node streams itself, in [frames](frame) that extend HTTP/2, and `h2` gets the rest:
//! headers, ends of streams, pings, and gRPC calls. Otherwise, `h2` gets everything. `docs/design.md` has the
//! reasons and the format.

pub(super) mod frame;
#[cfg(test)]
mod oracle;
mod parser;
mod state;
mod streams;
mod tuning;

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use self::state::State;
use self::state::http2::Http2Io;
use crate::transport::{BoxedIo, Hop};
use crate::util::sync::{Mutex, MutexGuard};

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
    pub(super) socket: Socket,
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
        self.socket.0.lock().streams.get(self.id).map(|stream| stream.size.bytes())
    }

    /// The bytes that have arrived and were not read.
    pub(super) fn unread(&self) -> usize {
        let state = self.socket.0.lock();
        state.streams.get(self.id).map_or(0, |stream| stream.received.iter().map(BytesMut::len).sum())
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
        self.socket.with(|state| state.streams.remove(self.id));
    }
}

#[cfg(test)]
mod tests;

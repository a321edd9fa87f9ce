//! Flow control for each call, in bytes: the sender of a stream spends [`Credit`], and the receiver's [`Window`] returns
//! it as the messages are read. So the task that reads a connection never waits for one call. Both types are pure.
//!
//! The ends of handlers are in [`handlers`]. Those of callers are in [`uploads`], and in the [entry](super::entry) of a call.
//! [`requests`] applies the same to the requests of all calls on a stream.

pub(crate) mod handlers;
pub(crate) mod requests;
pub(crate) mod uploads;

use std::mem;

use bytes::Bytes;

/// The largest size, in bytes, to which one flow-control window grows.
pub(crate) const MAX_WINDOW: usize = 16 << 20;
/// The bytes that the windows of one call, or of all uploads on one stream, share equally as they grow.
const TOTAL_WINDOW_BYTES: usize = 24 << 20;
/// The smallest credit, in bytes, that is worth sending in a message.
const MIN_GRANT: usize = 256 << 10;
/// Unread payloads below this size are copied, so that they do not keep a large receive buffer alive.
const COPY_BELOW_BYTES: usize = 16 << 10;

/// The bytes that a sender may still send. The last message may overdraw the credit, so that a message of any length
/// gets through.
#[derive(Debug, Default)]
pub(crate) struct Credit {
    left: i64,
    /// The receiver was told that the credit is used up.
    is_reported: bool,
}

impl Credit {
    pub(crate) fn new(initial: usize) -> Self {
        Self { left: i64::try_from(initial).unwrap_or(i64::MAX), is_reported: false }
    }

    pub(crate) fn add(&mut self, credit: u64) {
        self.left = self.left.saturating_add_unsigned(credit);
        // Allow another "blocked" signal only once the credit is positive. Otherwise, tiny grants from a peer that does
        // not read would pile up such signals.
        self.is_reported &= !self.is_left();
    }

    pub(crate) fn left(&self) -> usize {
        usize::try_from(self.left.max(0)).unwrap_or(usize::MAX)
    }

    pub(crate) fn spend(&mut self, cost: usize) {
        self.left = self.left.saturating_sub_unsigned(cost as u64);
    }

    pub(crate) fn is_left(&self) -> bool {
        self.left > 0
    }

    /// Whether to tell the receiver that a message waits for credit. True once each time that the credit runs out.
    pub(crate) fn report_blocked(&mut self) -> bool {
        !self.is_left() && !mem::replace(&mut self.is_reported, true)
    }
}

/// The receiver's side of flow control: it limits how many bytes a sender may be ahead of the reader.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    size: usize,
    unread: usize,
    /// Credit that is free, and was not granted yet.
    free: usize,
    is_blocked: bool,
}

impl Window {
    pub(crate) fn new(size: usize) -> Self {
        Self { size, unread: 0, free: 0, is_blocked: false }
    }

    pub(crate) fn unread(&self) -> usize {
        self.unread
    }

    /// Whether a sender that keeps to its credit can send nothing.
    pub(crate) fn is_full(&self) -> bool {
        self.unread >= self.size
    }

    pub(crate) fn arrived(&mut self, cost: usize) {
        self.unread += cost;
    }

    pub(crate) fn read(&mut self, cost: usize) {
        debug_assert!(cost <= self.unread, "read {cost} bytes of {}", self.unread);
        self.unread -= cost;
        self.free += cost;
    }

    /// Records that the sender has run out of credit.
    pub(crate) fn blocked(&mut self) {
        self.is_blocked = true;
    }

    /// Returns the credit to grant now, if any. If the sender is blocked although everything was read, the window is
    /// too small and doubles. `windows` is the number of windows that share `TOTAL_WINDOW_BYTES`.
    pub(crate) fn grant(&mut self, windows: usize) -> Option<u64> {
        if self.unread == 0 && mem::take(&mut self.is_blocked) {
            let more = (TOTAL_WINDOW_BYTES / windows.max(1))
                .min(MAX_WINDOW)
                .saturating_sub(self.size)
                .min(self.size);
            self.size += more;
            self.free += more;
        }
        (self.free >= MIN_GRANT).then(|| mem::take(&mut self.free) as u64)
    }

    /// Grants a blocked sender unlimited credit, once.
    pub(crate) fn grant_unlimited(&mut self) -> Option<u64> {
        (self.is_blocked && mem::replace(&mut self.size, usize::MAX) != usize::MAX).then_some(u64::MAX)
    }

    /// Copies a short payload that has to wait behind others, so that it does not keep its whole receive buffer alive.
    pub(crate) fn detach(&self, payload: &mut Bytes) {
        if self.unread > 0 && payload.len() < COPY_BELOW_BYTES {
            *payload = Bytes::copy_from_slice(payload);
        }
    }
}

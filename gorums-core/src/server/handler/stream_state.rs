//! Tracks whether a reply stream and its sender still exist.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::Poll;

use futures_util::task::AtomicWaker;

/// The state that a streaming request shares with its `Updates`.
#[derive(Default)]
pub(super) struct StreamState {
    has_sender: AtomicBool,
    has_sender_panicked: AtomicBool,
    has_ended: AtomicBool,
    /// Woken when the sender is dropped.
    waker: AtomicWaker,
}

impl StreamState {
    /// Starts a stream with a new sender.
    pub(super) fn open(&self) {
        self.has_sender.store(true, SeqCst);
        self.has_sender_panicked.store(false, SeqCst);
        self.has_ended.store(false, SeqCst);
    }

    pub(super) fn record_sender_dropped(&self) {
        self.has_sender_panicked.store(std::thread::panicking(), SeqCst);
        self.has_sender.store(false, SeqCst);
        self.waker.wake();
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, SeqCst);
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    pub(super) fn has_sender(&self) -> bool {
        self.has_sender.load(SeqCst)
    }

    pub(super) fn has_sender_panicked(&self) -> bool {
        self.has_sender_panicked.load(SeqCst)
    }

    /// Resolves once the sender has been dropped.
    pub(super) fn sender_dropped(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if self.has_sender() { Poll::Pending } else { Poll::Ready(()) }
        })
    }
}

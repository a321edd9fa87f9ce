//! Keeps replies from starving requests, on streams to peers without the feature `backlog`.
//!
//! Requests leave a part of the window to replies. So replies that fill the link would pass them for ever. After many bytes
//! of such replies, further ones pause until that part of the window is free again. The pause has an end, because the window
//! may be full of requests that wait for one of these replies.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Replies are paused after this many bytes of them have overtaken waiting requests. The threshold doubles after each
/// pause that did not help.
const BYTES_BEFORE_FIRST_PAUSE: usize = 1 << 20;
const MAX_DOUBLINGS: u32 = 6;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Tracks how long replies have overtaken waiting requests, and pauses the replies so that the requests get window.
#[derive(Default)]
pub(super) struct Precedence {
    /// When replies began to overtake waiting requests, and how many bytes of replies have done so.
    passed: Option<(Instant, usize)>,
    pause: Option<Pin<Box<Sleep>>>,
    pauses: u32,
}

impl Precedence {
    /// Records that `bytes` of replies were written while waiting requests had no window. Starts a pause above the
    /// threshold.
    #[cold]
    pub(super) fn record_passed(&mut self, bytes: usize) {
        let (since, passed) = self.passed.get_or_insert((Instant::now(), 0));
        *passed += bytes;
        if *passed >= BYTES_BEFORE_FIRST_PAUSE << self.pauses {
            // Pause for as long as these replies took to send, which should free enough window for the requests.
            self.pause = Some(Box::pin(sleep(since.elapsed().min(MAX_PAUSE))));
        }
    }

    /// Whether replies are paused, which means that they may not overtake requests. Wakes the task when the pause ends.
    pub(super) fn poll_paused(&mut self, cx: &mut Context<'_>) -> bool {
        if self.pause.take_if(|pause| pause.as_mut().poll(cx).is_ready()).is_some() {
            (self.passed, self.pauses) = (None, MAX_DOUBLINGS.min(self.pauses + 1));
        }
        self.pause.is_some()
    }
}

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
const MAX_PAUSE_THRESHOLD_DOUBLINGS: u32 = 6;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Tracks how long replies have overtaken waiting requests, and pauses the replies so that the requests get window.
#[derive(Default)]
pub(super) struct ReplyPrecedence {
    /// When replies began to overtake waiting requests, and how many bytes of replies have done so.
    overtaking_start_and_bytes: Option<(Instant, usize)>,
    reply_pause: Option<Pin<Box<Sleep>>>,
    pause_count: u32,
}

impl ReplyPrecedence {
    /// Records that `bytes` of replies were written while waiting requests had no window. Starts a pause above the
    /// threshold.
    #[cold]
    pub(super) fn record_overtaking_replies(&mut self, bytes: usize) {
        let (since, passed) = self.overtaking_start_and_bytes.get_or_insert((Instant::now(), 0));
        *passed += bytes;
        if *passed >= BYTES_BEFORE_FIRST_PAUSE << self.pause_count {
            // Replies have been using the flow-control window that requests wait for. Pause replies for as long as that
            // has lasted, up to `MAX_PAUSE`, so that the window can refill.
            self.reply_pause = Some(Box::pin(sleep(since.elapsed().min(MAX_PAUSE))));
        }
    }

    /// Whether replies are paused, which means that they may not overtake requests. Wakes the task when the pause ends.
    pub(super) fn poll_paused(&mut self, cx: &mut Context<'_>) -> bool {
        if self.reply_pause.take_if(|pause| pause.as_mut().poll(cx).is_ready()).is_some() {
            (self.overtaking_start_and_bytes, self.pause_count) =
                (None, MAX_PAUSE_THRESHOLD_DOUBLINGS.min(self.pause_count + 1));
        }
        self.reply_pause.is_some()
    }
}

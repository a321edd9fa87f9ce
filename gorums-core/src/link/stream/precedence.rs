//! Prevents replies from starving requests, on streams to peers without the `backlog` feature.
//!
//! Part of the window is reserved for replies, so replies that saturate the link could overtake requests
//! forever. Once enough bytes have overtaken them, replies are paused until the reserve is free again. The
//! pause is time-limited, because the window may be full of requests that are waiting for one of those
//! replies.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Replies are paused after this many bytes of them have overtaken waiting requests. The threshold doubles
/// after each pause that did not help.
const BYTES_BEFORE_FIRST_PAUSE: usize = 1 << 20;
const MAX_PAUSE_THRESHOLD_DOUBLINGS: u32 = 6;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Tracks how long replies have been overtaking waiting requests, and pauses the replies to free up window
/// for the requests.
#[derive(Default)]
pub(super) struct ReplyPrecedence {
    /// When replies started overtaking waiting requests, and how many bytes have overtaken them since.
    overtaking_start_and_bytes: Option<(Instant, usize)>,
    reply_pause: Option<Pin<Box<Sleep>>>,
    pause_count: u32,
}

impl ReplyPrecedence {
    /// Records that `bytes` of replies were written while requests were waiting for window. Starts a pause
    /// once the total reaches the threshold.
    #[cold]
    pub(super) fn record_overtaking_replies(&mut self, bytes: usize) {
        let (since, total_bytes) = self.overtaking_start_and_bytes.get_or_insert((Instant::now(), 0));
        *total_bytes += bytes;
        if *total_bytes >= BYTES_BEFORE_FIRST_PAUSE << self.pause_count {
            // Replies have been consuming the window that requests need. Pause them for an equal amount of
            // time, up to `MAX_PAUSE`, so that the window can refill.
            self.reply_pause = Some(Box::pin(sleep(since.elapsed().min(MAX_PAUSE))));
        }
    }

    /// Returns whether replies are paused, in which case they may not overtake requests. Wakes the task when
    /// the pause ends.
    pub(super) fn poll_paused(&mut self, cx: &mut Context<'_>) -> bool {
        if self.reply_pause.take_if(|pause| pause.as_mut().poll(cx).is_ready()).is_some() {
            self.overtaking_start_and_bytes = None;
            self.pause_count = MAX_PAUSE_THRESHOLD_DOUBLINGS.min(self.pause_count + 1);
        }
        self.reply_pause.is_some()
    }
}

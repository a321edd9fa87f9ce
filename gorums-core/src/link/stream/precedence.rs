//! Keeps replies from starving requests, on streams to peers without the feature `backlog`.
//!
//! Requests leave a part of the window to replies. So replies that fill the link would pass them for ever. After many bytes
//! of such replies, further ones pause until that part of the window is free again. The pause has an end, because the window
//! may be full of requests that wait for one of these replies.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// So many bytes of replies lead to the first pause. It takes twice as many after each pause that did not help.
const FIRST: usize = 1 << 20;
const MAX_DOUBLINGS: u32 = 6;
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// What has happened since requests last had room.
#[derive(Default)]
pub(super) struct Precedence {
    /// Since when replies have passed requests, and how many bytes.
    passed: Option<(Instant, usize)>,
    pause: Option<Pin<Box<Sleep>>>,
    pauses: u32,
}

impl Precedence {
    /// Records a batch with so many bytes of replies, and with no room for the requests that wait.
    #[cold]
    pub(super) fn record_passed(&mut self, bytes: usize) {
        let (since, passed) = self.passed.get_or_insert((Instant::now(), 0));
        *passed += bytes;
        if *passed >= FIRST << self.pauses {
            // In this time, the link has carried as much as the requests need.
            self.pause = Some(Box::pin(sleep(since.elapsed().min(MAX_PAUSE))));
        }
    }

    /// Whether replies wait for the same room as requests. Has the task woken when they no longer do.
    pub(super) fn poll_paused(&mut self, cx: &mut Context<'_>) -> bool {
        if self.pause.take_if(|pause| pause.as_mut().poll(cx).is_ready()).is_some() {
            (self.passed, self.pauses) = (None, MAX_DOUBLINGS.min(self.pauses + 1));
        }
        self.pause.is_some()
    }
}

//! The timer by which a stream drops the waiting requests whose deadlines have passed.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Requests are dropped this long after the earliest deadline, and at most this often: each sweep looks at all of them.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct ExpiryTimer {
    timer: Option<Pin<Box<Sleep>>>,
    last_sweep: Option<Instant>,
}

impl ExpiryTimer {
    /// Returns the time if a sweep is due for the `earliest` deadline. Otherwise, `cx` is woken when it is.
    pub(crate) fn poll_due(&mut self, earliest: Instant, cx: &mut Context<'_>) -> Option<Instant> {
        let due = self.last_sweep.map_or(earliest, |last| last.max(earliest)).checked_add(SWEEP_INTERVAL)?;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }
        timer.as_mut().poll(cx).is_ready().then(|| *self.last_sweep.insert(Instant::now()))
    }
}

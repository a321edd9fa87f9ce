//! Decides when a closing stream stops waiting for its peer.

use std::task::{Context, Poll};

use tokio::time::Instant;

use crate::link::channel::Channel;
use crate::util::alarm::{Alarm, earlier};

/// The state of a stream that is closing.
pub(super) struct Drain {
    timer: Alarm,
    /// When the grace period for open-ended streaming calls ends. `None` if it has ended, or there is none.
    grace_end: Option<Instant>,
    /// Since when the stream has had no unfinished work.
    idle_since: Option<Instant>,
    received: u64,
}

/// A time limit of a closing stream.
pub(super) enum Limit {
    /// The drain timeout has passed.
    Timeout,
    /// The stream has had no work for the grace period, but the peer has not ended it.
    Idle,
    /// The grace period for open-ended streaming calls has passed.
    Grace,
}

impl Drain {
    pub(super) fn new(channel: &Channel) -> Self {
        let grace = channel.pool().options().drain_timeout.grace;
        Self {
            timer: Alarm::default(),
            grace_end: grace.map(|grace| Instant::now() + grace),
            idle_since: None,
            received: 0,
        }
    }

    /// Polls until the stream reaches one of its limits.
    pub(super) fn poll(&mut self, channel: &Channel, has_work: bool, cx: &mut Context<'_>) -> Poll<Limit> {
        let now = Instant::now();
        self.idle_since = if has_work { None } else { self.idle_since.or(Some(now)) };

        let grace = channel.pool().options().drain_timeout.grace;
        let idle_end = self.idle_since.zip(grace).map(|(since, grace)| since + grace);
        let timeout = channel.drain_deadline();
        let is_due = |end: Option<Instant>| end.is_some_and(|end| now >= end);

        if is_due(timeout) {
            return Poll::Ready(Limit::Timeout);
        }
        if is_due(idle_end) {
            self.idle_since = None;
            return Poll::Ready(Limit::Idle);
        }
        if is_due(self.grace_end) {
            self.grace_end = None;
            return Poll::Ready(Limit::Grace);
        }

        // Nothing wakes the stream when a call expires or held requests become due, so check for both.
        let next_check = grace.map(|grace| now + grace);
        let hold_end = channel.hold_deadline().filter(|end| now < *end);
        let due = [timeout, idle_end, self.grace_end, next_check, hold_end].into_iter().fold(None, earlier);
        if self.timer.poll_at(due, cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Restarts the idle period if the total amount of `received` data has changed.
    pub(super) fn record_received(&mut self, received: u64) {
        if std::mem::replace(&mut self.received, received) != received {
            self.idle_since = None;
        }
    }
}

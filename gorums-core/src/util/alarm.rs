//! A resettable timer that is allocated only when it is needed.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::util::outlined::Outlined;

#[derive(Debug, Default)]
pub(crate) struct Alarm(Outlined<Pin<Box<Sleep>>>);

impl Alarm {
    pub(crate) fn is_set(&self) -> bool {
        self.0.is_some()
    }

    /// Returns `Ready` once `due` has been reached. If `due` is `None`, the alarm never fires.
    pub(crate) fn poll_at(&mut self, due: Option<Instant>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(due) = due else {
            self.0.clear();
            return Poll::Pending;
        };

        let timer = self.0.get_or_insert_with(|| Box::pin(sleep_until(due)));
        if timer.deadline() != due {
            timer.as_mut().reset(due);
        }
        poll_timer(timer, cx)
    }
}

/// Polls a timer without using Tokio's cooperative budget. The timer therefore fires even in a task that
/// exhausts its budget on every poll, or inside a `block_on`, where the budget is never renewed.
pub(crate) fn poll_timer(timer: &mut Pin<Box<Sleep>>, cx: &mut Context<'_>) -> Poll<()> {
    pin!(unconstrained(timer)).poll(cx)
}

/// Returns the earlier of two times or timeouts, where `None` means never.
pub(crate) fn earlier<T: Ord>(first: Option<T>, second: Option<T>) -> Option<T> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        (first, second) => first.or(second),
    }
}

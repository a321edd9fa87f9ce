//! A timer that costs nothing until it is needed, and can be set again.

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

    /// Ready from the time `due` on, and never if it is `None`.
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

/// Polls a timer outside of Tokio's cooperative budget. So it also fires in a task that uses up its budget in every poll, or that
/// waits in a `block_on`, where the budget is never renewed.
pub(crate) fn poll_timer(timer: &mut Pin<Box<Sleep>>, cx: &mut Context<'_>) -> Poll<()> {
    pin!(unconstrained(timer)).poll(cx)
}

/// The earlier of two times or timeouts, where `None` means never.
pub(crate) fn earlier<T: Ord>(first: Option<T>, second: Option<T>) -> Option<T> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        (first, second) => first.or(second),
    }
}

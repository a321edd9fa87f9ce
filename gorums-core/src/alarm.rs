//! A timer that costs nothing until it is needed, and can be set again.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::time::{Instant, Sleep, sleep_until};

use crate::outlined::Outlined;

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
        timer.as_mut().poll(cx)
    }
}

/// The earlier of two times or timeouts, where `None` means never.
pub(crate) fn earlier<T: Ord>(first: Option<T>, second: Option<T>) -> Option<T> {
    match (first, second) {
        (Some(first), Some(second)) => Some(first.min(second)),
        (first, second) => first.or(second),
    }
}

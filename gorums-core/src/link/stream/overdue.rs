//! Keeps finished replies from waiting behind handlers. Pure.
//!
//! The driver that writes them may stand behind many runnable handlers in Tokio's run queue, and no wake-up moves it forward.
//! But the handlers can move back: once the replies are overdue, they give way until the driver has had its turn.

use std::time::Duration;

use tokio::time::Instant;

use crate::link::stream::delay::MAX_DELAY;

/// The longest that a handler sleeps for one batch. Even on a busy machine, the driver gets its turn sooner, unless a
/// handler blocks the driver's own task.
pub(super) const MAX_SLEEP: Duration = Duration::from_millis(50);

/// How a handler lets the driver go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GiveWay {
    /// It goes to the back of its thread's queue, which is enough if the driver is in that queue.
    Yield,
    /// It sleeps until the driver has run. Its thread runs out of work, and takes the driver from another queue.
    Sleep,
}

/// How long the replies in an outbox have waited behind handlers.
#[derive(Default)]
pub(super) struct BatchAge {
    /// How many batches were taken before this one.
    number: u64,
    /// [`MAX_DELAY`] after the first handler ran ahead of it.
    overdue_at: Option<Instant>,
}

/// The batch to which a handler last gave way, and how.
#[derive(Default)]
pub(crate) struct GivenWay(Option<(u64, GiveWay)>);

impl BatchAge {
    /// How a handler that is about to run has to give way; `None` if it may run.
    pub(super) fn next_step(&mut self, given: &mut GivenWay, now: Instant) -> Option<GiveWay> {
        if now < *self.overdue_at.get_or_insert_with(|| now + MAX_DELAY) {
            return None;
        }
        let step = match given.0.filter(|(batch, _)| *batch == self.number) {
            None => GiveWay::Yield,
            Some((_, GiveWay::Yield)) => GiveWay::Sleep,
            Some((_, GiveWay::Sleep)) => return None,
        };
        given.0 = Some((self.number, step));
        Some(step)
    }

    pub(super) fn begin_next_batch(&mut self) {
        *self = Self { number: self.number + 1, overdue_at: None };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_gives_way_to_each_overdue_batch_but_not_for_ever() {
        let (mut age, mut given, start) = (BatchAge::default(), GivenWay::default(), Instant::now());
        for _ in 0..2 {
            assert_eq!(age.next_step(&mut given, start), None);
            assert_eq!(age.next_step(&mut given, start + MAX_DELAY / 2), None);
            let steps = [(); 4].map(|()| age.next_step(&mut given, start + MAX_DELAY));
            assert_eq!(steps, [Some(GiveWay::Yield), Some(GiveWay::Sleep), None, None]);
            age.begin_next_batch();
        }
    }
}

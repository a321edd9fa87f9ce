//! Keeps finished replies from waiting behind handlers. Pure.
//!
//! The driver that writes them may stand behind many runnable handlers in Tokio's run queue, and no wake-up moves it forward.
//! But the handlers can move back: once the replies are overdue, they give way until the driver has its turn.
//! They do not give way to a driver that is running, such as one that a handler blocks: that would gain nothing.

use std::time::Duration;

use tokio::time::Instant;

/// How long a batch may wait for other tasks. After this time its replies are overdue, and the driver begins no further round of
/// waiting for more messages: on a busy runtime, rounds are long.
pub(crate) const MAX_DELAY: Duration = Duration::from_micros(500);

/// How long handlers sleep for one batch, all of them together. Even on a busy machine, the driver gets its turn sooner, unless
/// its thread is blocked.
const MAX_SLEEP: Duration = Duration::from_millis(50);

/// How a handler lets the driver go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GiveWay {
    /// It goes to the back of its thread's queue, which is enough if the driver is in that queue.
    Yield,
    /// It sleeps until the driver runs. Its thread runs out of work, and takes the driver from another queue.
    Sleep,
}

/// How long the replies in an outbox have waited behind handlers.
#[derive(Default)]
pub(super) struct BatchAge {
    /// How many batches were taken before this one.
    number: u64,
    /// [`MAX_DELAY`] after the first handler ran ahead of it.
    overdue_at: Option<Instant>,
    /// [`MAX_SLEEP`] after the first handler began to sleep for it.
    pub(super) sleep_deadline: Option<Instant>,
}

/// The batch to which a handler last gave way, and how.
#[derive(Default)]
pub(crate) struct GivenWay(Option<(u64, GiveWay)>);

impl BatchAge {
    /// Records that a handler is about to run ahead of the batch. Returns whether the batch is overdue.
    pub(super) fn record_overtaking(&mut self, now: Instant) -> bool {
        now >= *self.overdue_at.get_or_insert_with(|| now + MAX_DELAY)
    }

    /// How a handler has to give way to the overdue batch; `None` if it may run.
    pub(super) fn next_step(&mut self, given: &mut GivenWay, now: Instant) -> Option<GiveWay> {
        let step = match given.0.filter(|(batch, _)| *batch == self.number) {
            None => GiveWay::Yield,
            Some((_, GiveWay::Yield)) if now < *self.sleep_deadline.get_or_insert(now + MAX_SLEEP) => {
                GiveWay::Sleep
            }
            Some(_) => return None,
        };
        given.0 = Some((self.number, step));
        Some(step)
    }

    pub(super) fn begin_next_batch(&mut self) {
        *self = Self { number: self.number + 1, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_gives_way_to_each_overdue_batch_but_not_for_ever() {
        let (mut age, mut given, start) = (BatchAge::default(), GivenWay::default(), Instant::now());
        for _ in 0..2 {
            let is_overdue = [0, 1, 2].map(|halves| age.record_overtaking(start + halves * MAX_DELAY / 2));
            assert_eq!(is_overdue, [false, false, true]);
            let steps = [(); 4].map(|()| age.next_step(&mut given, start + MAX_DELAY));
            assert_eq!(steps, [Some(GiveWay::Yield), Some(GiveWay::Sleep), None, None]);
            age.begin_next_batch();
        }
    }

    #[test]
    fn all_handlers_share_one_deadline_from_the_first_sleep_on() {
        let (mut age, start) = (BatchAge::default(), Instant::now());
        // The handler that overtakes the batch may run for longer than the others would sleep.
        age.record_overtaking(start);
        let mut new_handler_sleeps = |after| {
            let (mut given, now) = (GivenWay::default(), start + after);
            assert_eq!(age.next_step(&mut given, now), Some(GiveWay::Yield));
            age.next_step(&mut given, now) == Some(GiveWay::Sleep)
        };
        assert_eq!([4, 5, 6].map(|halves| new_handler_sleeps(halves * MAX_SLEEP / 2)), [true, true, false]);
    }
}

//! Keeps finished replies from waiting behind handlers. Pure.
//!
//! The driver that writes them may stand behind many runnable handlers in Tokio's run queue, and no wake-up moves it forward.
//! But the handlers can move back: once the replies are overdue, they yield until the driver has had its turn.

use tokio::time::Instant;

use crate::link::stream::delay::MAX_DELAY;

/// How often one handler yields to one batch. Once is enough if the driver is in the same thread's queue. Otherwise it takes
/// longer, or does not help at all, as when another handler blocks the driver's thread.
const MAX_YIELDS: u8 = 8;

/// How long the replies in an outbox have waited behind handlers.
#[derive(Default)]
pub(super) struct BatchAge {
    /// How many batches were taken before this one.
    number: u64,
    /// When the first handler ran ahead of it.
    overtaken_at: Option<Instant>,
}

/// How often a handler has yielded, and to which batch.
#[derive(Default)]
pub(crate) struct Yields {
    batch: u64,
    count: u8,
}

impl BatchAge {
    /// Whether a handler that is about to run has to yield instead.
    pub(super) fn demands_yield(&mut self, yields: &mut Yields, now: Instant) -> bool {
        if now - *self.overtaken_at.get_or_insert(now) < MAX_DELAY {
            return false;
        }
        let before = if yields.batch == self.number { yields.count } else { 0 };
        *yields = Yields { batch: self.number, count: before.saturating_add(1) };
        before < MAX_YIELDS
    }

    pub(super) fn begin_next_batch(&mut self) {
        *self = Self { number: self.number + 1, overtaken_at: None };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_yields_to_each_overdue_batch_but_not_for_ever() {
        let (mut age, mut yields, start) = (BatchAge::default(), Yields::default(), Instant::now());
        for _ in 0..2 {
            assert!(!age.demands_yield(&mut yields, start));
            assert!(!age.demands_yield(&mut yields, start + MAX_DELAY / 2));
            let yielded = (0..1_000).filter(|_| age.demands_yield(&mut yields, start + MAX_DELAY)).count();
            assert_eq!(yielded, MAX_YIELDS.into());
            age.begin_next_batch();
        }
    }
}

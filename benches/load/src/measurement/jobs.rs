//! Chooses the job for each call.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::contender::Job;
use crate::tail::{Dice, EXPENSIVE_ODDS};

/// The jobs that the callers of one measurement share.
pub(super) struct Jobs {
    pub(super) usual: Job,
    /// The job for rare calls, with `--tail expensive`.
    expensive: Option<Job>,
    dice: Dice,
    drawn_units: AtomicU64,
}

impl Jobs {
    pub(super) fn new(usual: Job, expensive: Option<Job>) -> Self {
        Self { usual, expensive, dice: Dice::default(), drawn_units: AtomicU64::new(0) }
    }

    /// Picks the job for the next call at random.
    pub(super) fn draw(&self) -> &Job {
        let job = match &self.expensive {
            Some(expensive) if self.dice.one_in(EXPENSIVE_ODDS) => expensive,
            _ => &self.usual,
        };

        self.drawn_units.fetch_add(job.request.cost().units().into(), Relaxed);
        job
    }

    /// Returns the total [cost](crate::tail::Cost::units) of the jobs that were drawn.
    pub(super) fn drawn_units(&self) -> u64 {
        self.drawn_units.load(Relaxed)
    }
}

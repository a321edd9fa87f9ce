//! Plans, which list the measurements to make, run them in rounds, and collect the results.

use std::{mem, thread};

use anyhow::{Result, anyhow, bail};
use serde::{Deserialize, Serialize};

use crate::measurement::Measurement;
use crate::progress::Progress;
use crate::sample::{Sample, median};
use crate::setup::{Environment, Kind, Setup, Timing};

/// The most calls per second that concurrent measurements may start together. Rejected calls need CPU time too,
/// and at twice this rate, two slow cores can be so busy that the contenders starve one another.
const MAX_RATE_SIDE_BY_SIDE: u64 = 2_000;

/// A set of cells to measure. Each round measures every cell once with every contender.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The setups to measure. Each is run once per entry in `contenders`, which overrides its `contender`
    /// field.
    pub(crate) cells: Vec<Setup>,
    pub(crate) contenders: Vec<Kind>,
    pub(crate) baseline: Kind,
    pub(crate) timing: Timing,
    pub(crate) rounds: usize,
    pub(crate) environment: Environment,
}

/// The median results of one contender in one cell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) setup: Setup,
    pub(crate) sample: Sample,
    /// The number of rounds that succeeded.
    pub(crate) rounds: usize,
}

impl Plan {
    /// Runs all measurements. Failed measurements are reported and left out of the results.
    ///
    /// # Errors
    ///
    /// Returns an error if every measurement failed.
    pub(crate) fn run(&self, progress: &Progress) -> Result<Vec<Row>> {
        Self::run_together(&[self], progress)
    }

    /// Like [`run`](Self::run), but for several plans. Each round covers all of them, so that a change in the
    /// machine's speed does not look like a difference between two rows.
    pub(crate) fn run_together(plans: &[&Self], progress: &Progress) -> Result<Vec<Row>> {
        let mut series: Vec<Vec<_>> =
            plans.iter().map(|plan| plan.setups().map(|setup| (setup, Vec::new())).collect()).collect();
        let rounds = plans.iter().map(|plan| plan.rounds).max().unwrap_or(0);
        for round in 0..rounds {
            for (plan, series) in plans.iter().zip(&mut series).filter(|(plan, _)| round < plan.rounds) {
                for (setup, samples) in series {
                    samples.extend(plan.measure(setup, progress));
                }
            }
        }

        if series.iter().any(|of_plan| of_plan.iter().all(|(_, samples)| samples.is_empty())) {
            bail!("all measurements failed");
        }

        let row = |(setup, samples): (Setup, Vec<Sample>)| {
            let sample = median(&samples)?;
            if let Some(error) = &sample.error {
                progress.note(&format!("{setup}: {} errors; first error: {error}", sample.errors));
            }
            Some(Row { setup, sample, rounds: samples.len() })
        };
        Ok(series.into_iter().flatten().filter_map(row).collect())
    }

    /// Like [`run_together`](Self::run_together), but runs cells and contenders concurrently, up to a total of
    /// [`MAX_RATE_SIDE_BY_SIDE`]. This is suitable only for loads that mostly wait for timers.
    pub(crate) fn run_side_by_side(plans: &[&Self], progress: &Progress) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        let mut batch = Vec::new();
        let mut total_rate = 0;

        for plan in plans {
            for setup in plan.setups() {
                let rate = setup.rate.unwrap_or(0);
                if total_rate + rate > MAX_RATE_SIDE_BY_SIDE {
                    rows.extend(Self::run_concurrently(mem::take(&mut batch), progress)?);
                    total_rate = 0;
                }

                total_rate += rate;
                batch.push(Self { contenders: vec![setup.contender], cells: vec![setup], ..(*plan).clone() });
            }
        }

        rows.extend(Self::run_concurrently(batch, progress)?);
        Ok(rows)
    }

    fn run_concurrently(plans: Vec<Self>, progress: &Progress) -> Result<Vec<Row>> {
        thread::scope(|scope| {
            let threads: Vec<_> =
                plans.into_iter().map(|plan| scope.spawn(move || plan.run(progress))).collect();
            let mut rows = Vec::new();
            for thread in threads {
                rows.extend(thread.join().map_err(|_| anyhow!("a measurement panicked"))??);
            }
            Ok(rows)
        })
    }

    /// Returns the total number of measurements.
    pub(crate) fn measurements(&self) -> usize {
        self.setups().count() * self.rounds
    }

    /// Returns one setup for each cell and each contender that supports it.
    fn setups(&self) -> impl Iterator<Item = Setup> {
        self.cells.iter().flat_map(|cell| {
            let supported = self.contenders.iter().filter(|contender| contender.can_do(cell));
            supported.map(|&contender| Setup { contender, ..cell.clone() })
        })
    }

    /// Runs one measurement. If it fails, reports the error and returns `None`.
    fn measure(&self, setup: &Setup, progress: &Progress) -> Option<Sample> {
        progress.set_current(setup);
        let measurement =
            Measurement { setup: setup.clone(), timing: self.timing, environment: self.environment.clone() };
        let sample =
            measurement.run().inspect_err(|error| progress.note(&format!("{setup}: {error:#}"))).ok();
        progress.step();
        sample
    }
}

//! Which measurements are made, in which order, and what comes out.

use std::thread;

use anyhow::{Result, anyhow, bail};
use serde::{Deserialize, Serialize};

use crate::measurement::Measurement;
use crate::progress::Progress;
use crate::sample::{Sample, median};
use crate::setup::{Environment, Kind, Setup, Timing};

/// Cells that are measured in rounds, in which all cells and contenders take turns.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The contender in them stands for all.
    pub(crate) cells: Vec<Setup>,
    pub(crate) contenders: Vec<Kind>,
    pub(crate) baseline: Kind,
    pub(crate) timing: Timing,
    pub(crate) rounds: usize,
    pub(crate) environment: Environment,
}

/// The medians of one contender in one cell.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) setup: Setup,
    pub(crate) sample: Sample,
    /// The rounds that did not fail.
    pub(crate) rounds: usize,
}

impl Plan {
    /// Measures everything. What fails is told and left out.
    ///
    /// # Errors
    ///
    /// Everything has failed.
    pub(crate) fn run(&self, progress: &Progress) -> Result<Vec<Row>> {
        Self::run_together(&[self], progress)
    }

    /// Like [`run`](Self::run) for several plans. Each round covers all of them, so that a change in the machine's speed
    /// does not look like a difference between two rows.
    pub(crate) fn run_together(plans: &[&Self], progress: &Progress) -> Result<Vec<Row>> {
        let mut series: Vec<Vec<_>> =
            plans.iter().map(|plan| plan.setups().map(|setup| (setup, Vec::new())).collect()).collect();
        for round in 0..plans.iter().map(|plan| plan.rounds).max().unwrap_or(0) {
            for (plan, series) in plans.iter().zip(&mut series).filter(|(plan, _)| round < plan.rounds) {
                for (setup, samples) in series {
                    samples.extend(plan.measure(setup, progress));
                }
            }
        }
        if series.iter().any(|of_plan| of_plan.iter().all(|(_, samples)| samples.is_empty())) {
            bail!("every measurement has failed");
        }
        let row = |(setup, samples): (Setup, Vec<Sample>)| {
            let sample = median(&samples)?;
            if let Some(error) = &sample.error {
                progress.note(&format!("{setup}: {} errors, the first: {error}", sample.errors));
            }
            Some(Row { setup, sample, rounds: samples.len() })
        };
        Ok(series.into_iter().flatten().filter_map(row).collect())
    }

    /// Like [`run_together`](Self::run_together), with all cells and contenders at the same time. This suits only loads that
    /// wait for timers, and leave the cores mostly idle.
    pub(crate) fn run_side_by_side(plans: &[&Self], progress: &Progress) -> Result<Vec<Row>> {
        let singles = plans.iter().flat_map(|&plan| {
            plan.setups().map(|setup| Self {
                contenders: vec![setup.contender],
                cells: vec![setup],
                ..plan.clone()
            })
        });
        thread::scope(|scope| {
            let threads: Vec<_> = singles.map(|plan| scope.spawn(move || plan.run(progress))).collect();
            let mut rows = Vec::new();
            for thread in threads {
                rows.extend(thread.join().map_err(|_| anyhow!("a measurement has panicked"))??);
            }
            Ok(rows)
        })
    }

    /// How many measurements are made.
    pub(crate) fn measurements(&self) -> usize {
        self.setups().count() * self.rounds
    }

    /// Each cell, once for each contender that can do it.
    fn setups(&self) -> impl Iterator<Item = Setup> {
        self.cells.iter().flat_map(|cell| {
            let able = self.contenders.iter().filter(|contender| contender.can_do(cell));
            able.map(|&contender| Setup { contender, ..cell.clone() })
        })
    }

    /// Makes one measurement. If it fails, this reports why and returns `None`.
    fn measure(&self, setup: &Setup, progress: &Progress) -> Option<Sample> {
        progress.now(setup);
        let (timing, environment) = (self.timing, self.environment.clone());
        let sample = Measurement { setup: setup.clone(), timing, environment }.run();
        let sample = sample.inspect_err(|error| progress.note(&format!("{setup}: {error:#}"))).ok();
        progress.step();
        sample
    }
}

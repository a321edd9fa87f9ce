//! Performs the runs of one seed.

use parking_lot::Mutex;

use super::{Selection, Simulation};
use crate::testing::sim::explore::Exploration;
use crate::testing::sim::failure::save;
use crate::testing::sim::reduction::Reduction;
use crate::testing::sim::report::Report;
use crate::testing::sim::run::{Run, Runner};

/// What exploration may add to a seed's cost, as a percentage of its run without exploration. It leaves a
/// margin for the error in the [estimate](Run::cost), so that a sweep takes less than three times as long.
const EXPLORATION_BUDGET: usize = 180;

/// A run that has failed, or a run and a repetition of it that has diverged.
type FailedRun = Box<(Run, Option<Run>)>;

impl Simulation {
    /// Performs a seed's ordinary run, and then as many exploring runs as its cost pays for, but at least one.
    /// Adds them to the report, until one fails.
    pub(super) fn run_seed(
        &self,
        runner: &Runner,
        seed: u64,
        selection: &Selection,
        report: &Mutex<Report>,
    ) -> Result<(), FailedRun> {
        let run = |reduction: Reduction, budget: usize| -> Result<Run, FailedRun> {
            let run = self.run_checked(runner, seed, reduction, budget)?;
            report.lock().add(&run);
            if selection.is_single {
                let (files, _) = save(&run, selection.test.as_deref());
                let exploration = run.reduction.exploration.as_ref();
                let part = exploration.map(|exploration| format!(" exploring run {}", exploration.number));
                eprintln!("seed {seed} passed{}\n{files}", part.unwrap_or_default());
            }
            Ok(run)
        };

        let Run { cost, added_cost, nemeses, .. } = run(selection.reduction.clone(), usize::MAX)?;
        if !self.explores || nemeses == 0 || selection.reduction != Reduction::default() {
            return Ok(());
        }

        let plain_cost = cost.saturating_sub(added_cost);
        let budget = (plain_cost * EXPLORATION_BUDGET / 100).saturating_sub(added_cost);
        let mut spent = 0;
        for count in 1.. {
            // The nemeses take turns, also from seed to seed, because a seed may only pay for one run.
            let nemesis = (seed as usize).wrapping_add(count) % nemeses;
            let exploration = Exploration { number: count as u64, nemesis, plan: None };
            let reduction = Reduction { exploration: Some(exploration), ..Reduction::default() };

            spent += run(reduction, budget - spent)?.cost.max(1);
            if spent + spent / count > budget {
                break;
            }
        }
        Ok(())
    }

    /// Performs one run, and repeats it if the test asks for that.
    fn run_checked(
        &self,
        runner: &Runner,
        seed: u64,
        reduction: Reduction,
        budget: usize,
    ) -> Result<Run, FailedRun> {
        let run = runner.run_within(seed, reduction, budget);
        let should_rerun = self.checks_repeats && run.problem.is_none();

        // Replaying an exploring run's plan also checks that shrinking could rely on it.
        let rerun = should_rerun.then(|| runner.run_within(seed, run.replay(), budget));
        let divergent = rerun.filter(|rerun| rerun.trace.fingerprint() != run.trace.fingerprint());

        if run.problem.is_some() || divergent.is_some() { Err(Box::new((run, divergent))) } else { Ok(run) }
    }
}

//! Tries reductions of a failed run on all cores, with the result that trying them one after the other would have.
//!
//! Idle cores run the next reductions ahead of their turn. Such a run only counts, for the result and for the budget, when its turn
//! comes. If an earlier reduction succeeds, that turn may never come.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::testing::sim::reduction::Reduction;
use crate::testing::sim::run::{Run, Runner, cores};

/// All attempts together take at most as much virtual time as so many whole runs.
const BUDGET: u32 = 150;
/// Each attempt also costs the time to set up its hosts.
const MAX_ATTEMPTS: usize = 1_000;

pub(super) struct Attempts<'a> {
    runner: &'a Runner,
    progress: &'a Progress,
    /// The simplest run so far that fails in the same way as the first.
    pub(super) best: Run,
    /// The virtual time of the longest run, and of all attempts together.
    longest: Duration,
    spent: Duration,
    tried: Vec<Reduction>,
    /// The runs whose turn has not come.
    ahead: Vec<Outcome>,
}

/// The state of the search, for another thread to show.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) attempts: AtomicUsize,
    pub(super) faults: AtomicUsize,
}

#[derive(Clone, Copy)]
pub(super) enum Timing {
    /// Keeps the latencies and random numbers of the best run. The attempt then follows that run up to the first thing left out.
    Same,
    /// Draws new latencies and random numbers.
    New,
}

struct Outcome {
    reduction: Reduction,
    time: Duration,
    /// `None` unless the run is at least as good as the best one.
    run: Option<Run>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(runner: &'a Runner, run: Run, progress: &'a Progress) -> Self {
        progress.faults.store(run.faults.len(), Relaxed);
        let (longest, spent) = (run.trace.now, Duration::ZERO);
        Self { runner, progress, best: run, longest, spent, tried: Vec::new(), ahead: Vec::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.tried.len()
    }

    pub(super) fn is_budget_spent(&self) -> bool {
        self.spent > self.longest * BUDGET || self.tried.len() >= MAX_ATTEMPTS
    }

    /// The reduction of the best run, with a change.
    pub(super) fn changed(&self, change: impl FnOnce(&mut Reduction)) -> Reduction {
        let mut reduction = self.best.reduction.clone();
        change(&mut reduction);
        reduction
    }

    /// Tries the reductions in order, until one gives a better run or the budget is spent. Returns the index of that one.
    pub(super) fn first_success(
        &mut self,
        candidates: impl IntoIterator<Item = (Timing, Reduction)>,
    ) -> Option<usize> {
        let with_timing = |((timing, reduction), number)| match timing {
            Timing::Same => reduction,
            Timing::New => Reduction { timing: number, ..reduction },
        };
        let numbers = self.tried.len() as u64 + 1..;
        let reductions: Vec<_> = candidates.into_iter().zip(numbers).map(with_timing).collect();
        for (index, reduction) in reductions.iter().enumerate() {
            if self.is_budget_spent() {
                break;
            }
            // Each round begins with the same attempts as the last one, and a run always repeats.
            let is_better = !self.tried.contains(reduction) && self.run_first(&reductions[index..]);
            self.tried.push(reduction.clone());
            self.progress.attempts.store(self.tried.len(), Relaxed);
            if is_better {
                return Some(index);
            }
        }
        None
    }

    /// Runs the first reduction whatever the budget, and some of the others ahead of their turn. Returns whether the first is better.
    pub(super) fn run_first(&mut self, reductions: &[Reduction]) -> bool {
        let place = |ahead: &[Outcome]| ahead.iter().position(|outcome| outcome.reduction == reductions[0]);
        if place(&self.ahead).is_none() {
            self.run_ahead(reductions);
        }
        let place = place(&self.ahead).expect("the first reduction has run");
        let Outcome { time, run, .. } = self.ahead.swap_remove(place);
        (self.longest, self.spent) = (self.longest.max(time), self.spent + time);
        let Some(run) = run else { return false };
        self.progress.faults.store(run.faults.len(), Relaxed);
        for outcome in &mut self.ahead {
            outcome.run.take_if(|other| other.faults.len() > run.faults.len());
        }
        self.best = run;
        true
    }

    /// Runs the first reduction, and a new one on each further core.
    fn run_ahead(&mut self, reductions: &[Reduction]) {
        let (mut batch, cores) = (vec![&reductions[0]], cores());
        for reduction in reductions {
            let has_run = self.tried.contains(reduction)
                || self.ahead.iter().any(|outcome| outcome.reduction == *reduction);
            if batch.len() < cores && !has_run && !batch.contains(&reduction) {
                batch.push(reduction);
            }
        }
        let (runner, seed) = (self.runner, self.best.seed);
        let runs: Vec<_> = std::thread::scope(|scope| {
            let start = |reduction: &Reduction| {
                let reduction = reduction.clone();
                scope.spawn(move || runner.run(seed, reduction))
            };
            let threads: Vec<_> = batch.into_iter().map(start).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        let kind = |run: &Run| run.problem.as_ref().map(|problem| problem.kind.clone());
        for run in runs {
            let is_better = kind(&run) == kind(&self.best) && run.faults.len() <= self.best.faults.len();
            let (reduction, time) = (run.reduction.clone(), run.trace.now);
            self.ahead.push(Outcome { reduction, time, run: is_better.then_some(run) });
        }
    }
}

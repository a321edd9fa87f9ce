//! Tries reductions of a failed run on all cores, with the same result as trying them sequentially.
//!
//! Idle cores run upcoming reductions speculatively. A speculative run only affects the result and the budget
//! once the search reaches it, which may never happen if an earlier reduction succeeds.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::testing::sim::reduction::Reduction;
use crate::testing::sim::run::{Run, Runner, cores};

/// The total virtual time allowed for all attempts, as a multiple of the longest run.
const BUDGET: u32 = 150;
/// The number of attempts is also limited, because each one has to set up its hosts.
const MAX_ATTEMPTS: usize = 1_000;

pub(super) struct Attempts<'a> {
    runner: &'a Runner,
    progress: &'a Progress,
    /// The simplest run so far that fails in the same way as the first.
    pub(super) best: Run,
    /// The virtual time of the longest run.
    longest: Duration,
    /// The total virtual time of all attempts.
    spent: Duration,
    tried: Vec<Reduction>,
    /// Speculative runs that the search has not reached yet.
    ahead: Vec<Outcome>,
}

/// The progress of the search, which another thread displays.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) attempts: AtomicUsize,
    pub(super) faults: AtomicUsize,
}

#[derive(Clone, Copy)]
pub(super) enum Timing {
    /// Keeps the best run's latencies and random numbers, so the attempt matches that run up to the first
    /// removed element.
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
        let longest = run.trace.now;
        Self {
            runner,
            progress,
            best: run,
            longest,
            spent: Duration::ZERO,
            tried: Vec::new(),
            ahead: Vec::new(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.tried.len()
    }

    pub(super) fn is_budget_spent(&self) -> bool {
        self.spent > self.longest * BUDGET || self.tried.len() >= MAX_ATTEMPTS
    }

    /// Returns a copy of the best run's reduction with `change` applied.
    pub(super) fn changed(&self, change: impl FnOnce(&mut Reduction)) -> Reduction {
        let mut reduction = self.best.reduction.clone();
        change(&mut reduction);
        reduction
    }

    /// Tries the reductions in order, until one produces a better run or the budget is spent. Returns the
    /// index of the successful reduction.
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

        for index in 0..reductions.len() {
            if self.is_budget_spent() {
                break;
            }
            if self.try_first(&reductions[index..]) {
                return Some(index);
            }
        }
        None
    }

    /// Like [`run_first`](Self::run_first), but counts as an attempt.
    pub(super) fn try_first(&mut self, reductions: &[Reduction]) -> bool {
        // Each round starts with the same attempts as the previous one. Runs are deterministic, so there is
        // no need to repeat them.
        let is_better = !self.tried.contains(&reductions[0]) && self.run_first(reductions);
        self.tried.push(reductions[0].clone());
        self.progress.attempts.store(self.tried.len(), Relaxed);
        is_better
    }

    /// Runs the first reduction regardless of the budget, and some of the others speculatively. Returns
    /// whether the first one produced a better run.
    pub(super) fn run_first(&mut self, reductions: &[Reduction]) -> bool {
        let find = |ahead: &[Outcome]| ahead.iter().position(|outcome| outcome.reduction == reductions[0]);
        if find(&self.ahead).is_none() {
            self.run_ahead(reductions);
        }

        let index = find(&self.ahead).expect("the first reduction has run");
        let Outcome { time, run, .. } = self.ahead.swap_remove(index);
        self.longest = self.longest.max(time);
        self.spent += time;

        let Some(run) = run else { return false };
        self.progress.faults.store(run.faults.len(), Relaxed);
        for outcome in &mut self.ahead {
            outcome.run.take_if(|other| other.faults.len() > run.faults.len());
        }
        self.best = run;
        true
    }

    /// Runs the first reduction, plus one untried reduction on each remaining core.
    fn run_ahead(&mut self, reductions: &[Reduction]) {
        let mut batch = vec![&reductions[0]];
        let cores = cores();
        for reduction in reductions {
            let has_run = self.tried.contains(reduction)
                || self.ahead.iter().any(|outcome| outcome.reduction == *reduction);
            if batch.len() < cores && !has_run && !batch.contains(&reduction) {
                batch.push(reduction);
            }
        }

        let runner = self.runner;
        let seed = self.best.seed;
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
            let reduction = run.reduction.clone();
            let time = run.trace.now;
            self.ahead.push(Outcome { reduction, time, run: is_better.then_some(run) });
        }
    }
}

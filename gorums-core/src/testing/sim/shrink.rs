//! Finds the few faults, the few clients and the short time that a failure needs.
//!
//! Leaving out an early fault changes the timing of all that follows, so the failure often vanishes although that fault did not
//! matter. Each reduction is therefore tried with several timings. That is affordable once the run is short, so time goes first.

use std::collections::BTreeSet;
use std::time::Duration;

use super::reduction::Reduction;
use super::run::{Run, Runner};

/// All attempts together take at most as much virtual time as so many whole runs.
const BUDGET: u32 = 150;
/// Each attempt also costs the time to set up its hosts.
const MAX_ATTEMPTS: usize = 1_000;
/// A reader can follow so many faults, so fewer are not worth a long search.
const FEW_FAULTS: usize = 4;
/// The search ends after so many rounds without progress: with few faults, and with more.
const PATIENCE: (u32, u32) = (2, 12);
/// Without a workload, each attempt takes the whole time, so new timings are not worth it.
const PATIENCE_WITHOUT_WORKLOAD: u32 = 1;
/// The lengths of the windows before the failure that are tried, in milliseconds: from one round to several elections.
const WINDOWS_MS: [u64; 8] = [200, 400, 700, 1_100, 1_600, 2_300, 3_300, 4_800];
/// The faults are split into at most so many groups. With many faults, trying each alone would use up the budget.
const MAX_GROUPS: usize = 16;

/// Reduces the run for as long as it still fails in the same way, and returns the last run that did.
pub(super) fn shrink(runner: &Runner, run: Run) -> Run {
    let mut search =
        Search { runner, longest: run.trace.now, spent: Duration::ZERO, tried: Vec::new(), best: run };
    search.cut_end();
    search.leave_out_faults(Timing::Same, 2);
    let mut stale_rounds = 0;
    loop {
        let before = search.best.faults.len();
        let patience = match search.best.timeline {
            None => PATIENCE_WITHOUT_WORKLOAD,
            Some(_) if before <= FEW_FAULTS => PATIENCE.0,
            Some(_) => PATIENCE.1,
        };
        if before == 0 || stale_rounds >= patience {
            break;
        }
        search.cut_start();
        search.leave_out_faults(if stale_rounds == 0 { Timing::Same } else { Timing::New }, MAX_GROUPS);
        stale_rounds = if search.best.faults.len() < before { 0 } else { stale_rounds + 1 };
    }
    search.leave_out_clients();
    // Leaves the numbers of only those faults in the command that have occurred.
    let faults = Some(search.best.faults.keys().copied().collect());
    if search.best.reduction != Reduction::default() && search.best.reduction.faults != faults {
        search.run(Reduction { faults, ..search.best.reduction.clone() });
    }
    search.best
}

struct Search<'a> {
    runner: &'a Runner,
    best: Run,
    /// The virtual time of the longest run, and of all attempts together.
    longest: Duration,
    spent: Duration,
    tried: Vec<Reduction>,
}

#[derive(Clone, Copy)]
enum Timing {
    /// Keeps the latencies and random numbers of the best run. The attempt then follows that run up to the first thing left out.
    Same,
    /// Draws new latencies and random numbers.
    New,
}

impl Search<'_> {
    /// Ends the faults of a workload when the failure shows.
    fn cut_end(&mut self) {
        let Some(timeline) = self.best.timeline.clone() else { return };
        let end =
            timeline.place_of(failure_time(&self.best)).max(timeline.window.start) + Duration::from_millis(1);
        if end < timeline.window.end {
            self.attempt(Timing::Same, |reduction| reduction.window = Some(timeline.window.start..end));
        }
    }

    /// Skips the time before the last faults of a workload.
    fn cut_start(&mut self) {
        let Some(window) = self.best.timeline.as_ref().map(|timeline| timeline.window.clone()) else {
            return;
        };
        for start in WINDOWS_MS.map(|length| window.end.saturating_sub(Duration::from_millis(length))) {
            if start > window.start
                && self.attempt(Timing::New, |reduction| reduction.window = Some(start..window.end))
            {
                return self.cut_end();
            }
        }
    }

    /// Tries to leave out all faults, then halves, then quarters, and so on, after "Simplifying and Isolating Failure-Inducing
    /// Input" (Zeller and Hildebrandt, 2002).
    fn leave_out_faults(&mut self, timing: Timing, max_groups: usize) {
        let mut groups = 1;
        while groups <= max_groups && groups < 2 * self.best.faults.len() {
            let faults: Vec<usize> = self.best.faults.keys().copied().collect();
            // Late faults are the least likely to matter.
            for left_out in faults.rchunks(faults.len().div_ceil(groups)) {
                let kept: BTreeSet<_> =
                    self.best.faults.keys().filter(|fault| !left_out.contains(fault)).copied().collect();
                if kept.len() < self.best.faults.len() {
                    self.attempt(timing, |reduction| reduction.faults = Some(kept));
                }
            }
            groups *= 2;
        }
        self.cut_end();
    }

    fn leave_out_clients(&mut self) {
        for client in (1..=self.best.timeline.as_ref().map_or(0, |timeline| timeline.clients)).rev() {
            let _ = [Timing::Same, Timing::New, Timing::New]
                .into_iter()
                .any(|timing| self.attempt(timing, |reduction| _ = reduction.idle_clients.insert(client)));
        }
    }

    /// Tries a change of the best run, unless the budget is spent. Returns whether that has given a better one.
    fn attempt(&mut self, timing: Timing, change: impl FnOnce(&mut Reduction)) -> bool {
        if self.spent > self.longest * BUDGET || self.tried.len() == MAX_ATTEMPTS {
            return false;
        }
        let mut reduction = self.best.reduction.clone();
        change(&mut reduction);
        if matches!(timing, Timing::New) {
            reduction.timing = self.tried.len() as u64 + 1;
        }
        // Each round begins with the same attempts as the last one, and a run always repeats.
        let is_new = !self.tried.contains(&reduction);
        self.tried.push(reduction.clone());
        is_new && self.run(reduction)
    }

    fn run(&mut self, reduction: Reduction) -> bool {
        let run = self.runner.run(self.best.seed, reduction);
        (self.longest, self.spent) = (self.longest.max(run.trace.now), self.spent + run.trace.now);
        let kind = |run: &Run| run.problem.as_ref().map(|problem| problem.kind.clone());
        let is_better = kind(&run) == kind(&self.best) && run.faults.len() <= self.best.faults.len();
        if is_better {
            self.best = run;
        }
        is_better
    }
}

/// When the wrong result was returned, or else when the run ended.
fn failure_time(run: &Run) -> Duration {
    let returned = run.problem.as_ref().and_then(|problem| run.trace.return_of(problem.operation?));
    returned.map_or(run.trace.now, |index| run.trace.events[index].at)
}

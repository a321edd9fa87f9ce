//! Shrinks a failing run to the few faults, few clients and short time span that the failure needs.
//!
//! Removing an early fault changes the timing of everything after it, so the failure often disappears even if
//! that fault was irrelevant. Each reduction is therefore tried with several timings. This is only affordable
//! for a short run, so the time span is reduced first.

mod attempts;
mod plan;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use self::attempts::{Attempts, Progress, Timing};
use super::nemesis::FaultKind;
use super::progress::show_during;
use super::reduction::Reduction;
use super::run::{Run, Runner};
use super::world::FaultRecord;

/// A run with at most this many faults is easy to understand, so removing more is not worth a long search.
const FEW_FAULTS: usize = 4;
/// With at most [`FEW_FAULTS`] faults left, the search ends after this many rounds without progress.
const PATIENCE_WITH_FEW_FAULTS: u32 = 2;
/// With more faults left, the search ends after this many rounds without progress.
const PATIENCE: u32 = 12;
/// Without a workload, every attempt runs for the full duration, so new timings are not worth trying.
const PATIENCE_WITHOUT_WORKLOAD: u32 = 1;
/// The lengths of fault schedule to try keeping before the failure, in milliseconds. They range from one
/// protocol round to several elections.
const WINDOWS_MS: [u64; 8] = [200, 400, 700, 1_100, 1_600, 2_300, 3_300, 4_800];
/// The maximum number of groups that the faults are split into. With many faults, trying each one separately
/// would exhaust the budget.
const MAX_GROUPS: usize = 16;
/// A run with more faults than this is hard to understand, so the search tries additional strategies.
const MANY_FAULTS: usize = 10;
/// With many faults, each round tries the short windows this many times. Short windows are cheap, and remove
/// the most faults.
const WINDOW_PASSES: usize = 4;
/// How many different timings each round tries with all faults removed except crashes. This only applies to a
/// run with many faults and a damaged file.
const CRASH_TIMINGS: usize = 12;

/// The simplest run that still fails in the same way.
pub(super) struct Shrunk {
    pub(super) run: Run,
    pub(super) attempts: usize,
    /// Whether some of the remaining faults may not be needed.
    pub(super) has_given_up: bool,
}

/// Reduces the run for as long as it still fails in the same way.
pub(super) fn shrink(runner: &Runner, run: Run, test: Option<&str>) -> Shrunk {
    let progress = Progress::default();
    let seed = run.seed;
    let describe = || {
        let attempts = progress.attempts.load(Relaxed);
        let faults = progress.faults.load(Relaxed);
        format!(
            "seed {seed} failed; still shrinking after {attempts} attempts, with {faults} faults remaining"
        )
    };

    let plan = run.replay().plan().cloned();
    let attempts = Attempts::new(runner, run, &progress);
    show_during(test, describe, || match plan {
        Some(plan) => attempts.search_plan(&plan),
        None => attempts.search(),
    })
}

impl Attempts<'_> {
    fn search(mut self) -> Shrunk {
        self.cut_end();
        self.leave_out_faults(Timing::Same, 2);

        let mut stale_rounds = 0;
        loop {
            let before = self.best.faults.len();
            let patience = match self.best.timeline {
                None => PATIENCE_WITHOUT_WORKLOAD,
                Some(_) if before <= FEW_FAULTS => PATIENCE_WITH_FEW_FAULTS,
                Some(_) => PATIENCE,
            };
            if before == 0 || stale_rounds >= patience {
                break;
            }

            let timing = if stale_rounds == 0 { Timing::Same } else { Timing::New };
            self.cut_start(1);
            if self.has_many_faults() {
                self.keep_only_crashes();
            }
            if self.has_many_faults() {
                self.cut_start(WINDOW_PASSES);
            }
            if self.has_many_faults() {
                self.leave_out_kinds(timing);
            }
            self.leave_out_faults(timing, MAX_GROUPS);

            stale_rounds = if self.best.faults.len() < before { 0 } else { stale_rounds + 1 };
        }

        // A fault may have been needed only to keep a client out of the way.
        self.leave_out_clients();
        if self.best.timeline.is_some() {
            self.leave_out_faults(Timing::New, MAX_GROUPS);
        }
        self.finish()
    }

    /// Removes single faults until the failure needs every one that remains.
    ///
    /// This ignores the budget, because a report must not list a fault that the failure does not need. Its
    /// cost is quadratic in the number of faults, so it gives up if there are many.
    fn finish(mut self) -> Shrunk {
        loop {
            self.leave_out_unused_faults();
            if self.has_many_faults() {
                break;
            }

            let numbers = self.best.faults.keys().rev();
            let candidates: Vec<_> = numbers.filter_map(|number| self.without_fault(*number)).collect();
            if !(0..candidates.len()).any(|index| self.try_first(&candidates[index..])) {
                break;
            }
        }

        Shrunk { attempts: self.count(), has_given_up: self.has_many_faults(), run: self.best }
    }

    /// Makes the reproduction command list only the faults that actually occurred.
    fn leave_out_unused_faults(&mut self) {
        let reduction = if let Some(plan) = self.best.reduction.plan() {
            let mut unused = plan.fault_numbers();
            unused.retain(|number| !self.best.faults.contains_key(number));
            (!unused.is_empty()).then(|| self.with_plan(plan.without_faults(&unused)))
        } else {
            let faults = Some(self.best.faults.keys().copied().collect());
            let is_shrunk = self.best.reduction != Reduction::default();
            (is_shrunk && self.best.reduction.faults != faults)
                .then(|| self.changed(|reduction| reduction.faults = faults))
        };

        if let Some(reduction) = reduction {
            self.run_first(&[reduction]);
        }
    }

    fn without_fault(&self, number: usize) -> Option<Reduction> {
        match self.best.reduction.plan() {
            Some(plan) => Some(self.with_plan(plan.without_faults(&[number]))),
            None => self.without(|other, _| other == number),
        }
    }

    fn has_many_faults(&self) -> bool {
        self.best.faults.len() > MANY_FAULTS
    }

    /// Ends a workload's faults at the point where the failure appears.
    fn cut_end(&mut self) {
        let Some(timeline) = self.best.timeline.clone() else { return };
        let end =
            timeline.place_of(failure_time(&self.best)).max(timeline.window.start) + Duration::from_millis(1);
        if end < timeline.window.end {
            let reduction = self.changed(|reduction| reduction.window = Some(timeline.window.start..end));
            self.first_success([(Timing::Same, reduction)]);
        }
    }

    /// Tries to skip everything before a workload's last few faults. Each window is tried up to `passes`
    /// times.
    fn cut_start(&mut self, passes: usize) {
        let Some(window) = self.best.timeline.as_ref().map(|timeline| timeline.window.clone()) else {
            return;
        };

        let starts =
            WINDOWS_MS.map(|length| window.end.saturating_sub(Duration::from_millis(length))).repeat(passes);
        let candidate =
            |start| (Timing::New, self.changed(|reduction| reduction.window = Some(start..window.end)));
        let candidates: Vec<_> =
            starts.into_iter().filter(|start| *start > window.start).map(candidate).collect();

        if self.first_success(candidates).is_some() {
            self.cut_end();
        }
    }

    /// Tries to remove all faults except crashes. A durability bug often needs no network fault, only a crash
    /// that hits the right write.
    fn keep_only_crashes(&mut self) {
        let disks = &self.best.coverage.disks;
        let is_crash =
            |fault: &FaultRecord| matches!(fault.kind, Some(FaultKind::Crash | FaultKind::PowerLoss));
        let crashes = self.without(|_, fault| !is_crash(fault));
        let Some(crashes) = crashes.filter(|_| disks.lost + disks.torn > 0) else { return };

        if self.first_success(vec![(Timing::New, crashes); CRASH_TIMINGS]).is_some() {
            self.cut_end();
        }
    }

    /// Tries to remove each kind of fault in turn.
    fn leave_out_kinds(&mut self, timing: Timing) {
        let mut kinds: Vec<(Option<FaultKind>, BTreeSet<usize>)> = Vec::new();
        for (number, fault) in &self.best.faults {
            match kinds.iter_mut().find(|(kind, _)| *kind == fault.kind) {
                Some((_, numbers)) => _ = numbers.insert(*number),
                None => kinds.push((fault.kind, [*number].into())),
            }
        }
        self.leave_out_each(timing, kinds.into_iter().map(|(_, numbers)| numbers).collect());
    }

    /// Tries to remove all faults, then each half, then each quarter, and so on, as in "Simplifying and
    /// Isolating Failure-Inducing Input" (Zeller and Hildebrandt, 2002).
    fn leave_out_faults(&mut self, timing: Timing, max_groups: usize) {
        let mut groups = 1;
        while groups <= max_groups && groups < 2 * self.best.faults.len() {
            let faults: Vec<usize> = self.best.faults.keys().copied().collect();
            // Late faults are the least likely to matter.
            let chunks = faults.rchunks(faults.len().div_ceil(groups));
            self.leave_out_each(timing, chunks.map(|chunk| chunk.iter().copied().collect()).collect());
            groups *= 2;
        }
        self.cut_end();
    }

    /// Tries to remove each group of faults in turn. The removal is kept if the run still fails.
    fn leave_out_each(&mut self, timing: Timing, mut groups: Vec<BTreeSet<usize>>) {
        loop {
            groups.retain(|group| group.iter().any(|number| self.best.faults.contains_key(number)));
            let without =
                |group: &BTreeSet<usize>| Some((timing, self.without(|number, _| group.contains(&number))?));
            let candidates: Vec<_> = groups.iter().filter_map(without).collect();
            let Some(index) = self.first_success(candidates) else { return };
            groups.drain(..=index);
        }
    }

    fn leave_out_clients(&mut self) {
        let clients = self.best.timeline.as_ref().map_or(0, |timeline| timeline.clients);
        for client in (1..=clients).rev() {
            let reduction = self.changed(|reduction| _ = reduction.idle_clients.insert(client));
            self.first_success(
                [Timing::Same, Timing::New, Timing::New].map(|timing| (timing, reduction.clone())),
            );
        }
    }

    /// Returns the best run's reduction with the matching faults removed, or `None` if no fault matches.
    fn without(&self, is_left_out: impl Fn(usize, &FaultRecord) -> bool) -> Option<Reduction> {
        let faults = self.best.faults.iter().filter(|(number, fault)| !is_left_out(**number, fault));
        let kept: BTreeSet<_> = faults.map(|(number, _)| *number).collect();
        (kept.len() < self.best.faults.len()).then(|| self.changed(|reduction| reduction.faults = Some(kept)))
    }
}

/// Returns the time at which the wrong result was returned, or otherwise the time at which the run ended.
fn failure_time(run: &Run) -> Duration {
    let returned = run.problem.as_ref().and_then(|problem| run.trace.return_of(problem.operation?));
    returned.map_or(run.trace.now, |index| run.trace.events[index].at)
}

//! Finds the few faults that a failure needs.

use std::collections::BTreeSet;

use super::run::{Run, Runner};

/// Bounds the time that shrinking adds to a failing test.
const MAX_RUNS: usize = 150;

/// Leaves out faults for as long as the run still fails in the same way, and returns the last run that did.
///
/// It tries to leave out all faults, then halves, then quarters, down to single ones, after "Simplifying and Isolating
/// Failure-Inducing Input" (Zeller and Hildebrandt, 2002).
pub(super) fn shrink(runner: &Runner, mut best: Run) -> Run {
    let kind = |run: &Run| run.problem.as_ref().map(|problem| problem.kind.clone());
    let mut runs = 0;
    let mut chunk = best.faults.len();
    while chunk > 0 {
        let before = best.faults.len();
        let faults: Vec<usize> = best.faults.keys().copied().collect();
        // Late faults are the least likely to matter.
        for left_out in faults.rchunks(chunk) {
            let kept: BTreeSet<_> =
                best.faults.keys().filter(|fault| !left_out.contains(fault)).copied().collect();
            if kept.len() == best.faults.len() {
                continue;
            }
            if runs == MAX_RUNS {
                return best;
            }
            runs += 1;
            let run = runner.run(best.seed, Some(kept));
            if kind(&run) == kind(&best) {
                best = run;
            }
        }
        // Leaving out one fault changes the timing, after which another one may no longer matter.
        if chunk > 1 || best.faults.len() == before {
            chunk /= 2;
        }
    }
    best
}

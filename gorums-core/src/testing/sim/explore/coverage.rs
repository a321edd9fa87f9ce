//! Counts what exploring runs have done, for the sweep's summary.

use std::fmt;

/// Totals for one or more exploring runs.
#[derive(Clone, Debug, Default)]
pub(in crate::testing::sim) struct ExplorationCoverage {
    pub(in crate::testing::sim) runs: usize,
    /// The number of runs whose history was undecided.
    pub(in crate::testing::sim) undecided: usize,
    /// The number of a workload's runs in which no paced operation succeeded.
    pub(super) idle_runs: usize,
    pub(super) operations: usize,
    pub(super) rounds: usize,
    pub(super) holds: usize,
    pub(super) host_faults: usize,
    /// How often a group of hosts could hear both copies of a node.
    pub(super) both_twins_heard: usize,
    /// Whether any nemesis allowed the explorer to hold messages, and to lose them.
    pub(super) may_hold: bool,
    pub(super) may_lose: bool,
}

impl ExplorationCoverage {
    pub(in crate::testing::sim) fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.undecided += other.undecided;
        self.idle_runs += other.idle_runs;
        self.operations += other.operations;
        self.rounds += other.rounds;
        self.holds += other.holds;
        self.host_faults += other.host_faults;
        self.both_twins_heard += other.both_twins_heard;
        self.may_hold |= other.may_hold;
        self.may_lose |= other.may_lose;
    }

    /// Returns a line that says what the nemesis has kept the explorer from doing, if anything.
    pub(in crate::testing::sim) fn describe_limits(&self) -> Option<String> {
        let (effect, kinds) = match (self.may_hold, self.may_lose) {
            (true, true) => return None,
            (false, true) => ("hold", "`FaultKind::Hold`"),
            (true, false) => ("lose", "`FaultKind::Cut`"),
            (false, false) => ("hold or lose", "`FaultKind::Hold` or `FaultKind::Cut`"),
        };
        let line =
            format!("exploration: could not {effect} messages, because the nemesis does not allow {kinds}");
        (self.runs > 0).then_some(line)
    }

    /// Returns a warning if most runs tested nothing.
    pub(in crate::testing::sim) fn warning(&self) -> Option<String> {
        let Self { runs, idle_runs, .. } = self;
        (2 * idle_runs > *runs).then(|| {
            format!(
                "no operation succeeded before the calm phase in {idle_runs} of {runs} exploring runs: start \
                 the clients earlier, or run the nemesis for longer"
            )
        })
    }
}

impl fmt::Display for ExplorationCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, undecided, operations, rounds, holds, host_faults, both_twins_heard, .. } = self;
        if *runs == 0 {
            return f.write_str("exploration: nothing was explored, because no nemesis ran");
        }

        write!(f, "exploration: {runs} runs with {rounds} rounds and {operations} paced operations; ")?;
        write!(f, "blocked links {holds} times, and aimed {host_faults} other faults")?;
        if *both_twins_heard > 0 {
            write!(f, "; let hosts hear both twins {both_twins_heard} times")?;
        }
        if *undecided > 0 {
            write!(f, "; the history of {undecided} runs is undecided")?;
        }
        Ok(())
    }
}

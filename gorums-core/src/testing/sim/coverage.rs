//! The coverage of a sweep, and the signs that it has tested nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::script::names;

/// How many undecided seeds a warning names.
const SHOWN_SEEDS: usize = 10;
pub(super) const UNDECIDED_ADVICE: &str =
    "implement `Model::may_return`, use fewer clients, or spread the operations over more keys";

/// The totals of one run, or of many.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage {
    /// How often each named state was reached.
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) faults: usize,
    /// The faults that an event has set off.
    pub(super) triggered: usize,
    pub(super) crashes: usize,
    /// The crashes of nodes under a budget of faults.
    pub(super) budgeted_crashes: usize,
    /// How often a host has said that it has recovered from a crash.
    pub(super) recoveries: usize,
    /// By the kind of operation.
    pub(super) operations: BTreeMap<String, Outcomes>,
    /// The seeds whose history the check could not decide.
    pub(super) undecided: BTreeSet<u64>,
    pub(super) has_history: bool,
    pub(super) has_nemesis_without_hosts: bool,
    /// How many operations of workloads have returned before the calm phase. `None` without a workload.
    pub(super) returned_under_faults: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcomes {
    pub(super) started: usize,
    pub(super) returned: usize,
}

impl Coverage {
    pub(super) fn add(&mut self, other: &Self) {
        for (name, count) in &other.counts {
            *self.counts.entry(name.clone()).or_default() += count;
        }
        self.faults += other.faults;
        self.triggered += other.triggered;
        self.crashes += other.crashes;
        self.budgeted_crashes += other.budgeted_crashes;
        self.recoveries += other.recoveries;
        for (kind, outcomes) in &other.operations {
            let own = self.operations.entry(kind.clone()).or_default();
            own.started += outcomes.started;
            own.returned += outcomes.returned;
        }
        self.undecided.extend(&other.undecided);
        self.has_history |= other.has_history;
        self.has_nemesis_without_hosts |= other.has_nemesis_without_hosts;
        if let Some(returned) = other.returned_under_faults {
            *self.returned_under_faults.get_or_insert(0) += returned;
        }
    }

    pub(super) fn has_workload(&self) -> bool {
        self.returned_under_faults.is_some()
    }

    /// The reasons to believe that the runs have tested nothing.
    pub(super) fn gaps(&self) -> Vec<&'static str> {
        let mut gaps = Vec::new();
        if self.has_nemesis_without_hosts {
            gaps.push("a nemesis had no host to hit: add the hosts before you await it");
        }
        if self.budgeted_crashes > 0 && self.recoveries == 0 {
            gaps.push("no node has recovered from a crash, so the nemesis has spared the others: call `Host::recovered` in its program");
        }
        if self.has_history && self.operations.is_empty() {
            gaps.push("the history is empty: let the clients record their operations");
        }
        if self.returned_under_faults == Some(0) {
            gaps.push("no operation has returned while the nemesis ran: start the clients earlier, or give it more time");
        }
        gaps
    }

    /// The gaps, and lesser doubts.
    pub(super) fn warnings(&self) -> Vec<String> {
        let failing = self.operations.iter().filter(|(_, outcomes)| outcomes.returned == 0);
        let failing = failing
            .map(|(kind, _)| format!("no {kind} has ever returned: read its errors with GORUMS_SEED=1"));
        self.gaps().into_iter().map(str::to_owned).chain(failing).chain(self.describe_undecided()).collect()
    }

    pub(super) fn describe_undecided(&self) -> Option<String> {
        let shown: Vec<_> = self.undecided.iter().take(SHOWN_SEEDS).collect();
        let (count, seeds) = (self.undecided.len(), names(&shown));
        (count > 0).then(|| {
            format!("the history is undecided in {count} of the seeds ({seeds}), so it may be wrong: {UNDECIDED_ADVICE}")
        })
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} faults ({} set off by events), {} crashes", self.faults, self.triggered, self.crashes)?;
        for (index, (kind, Outcomes { started, returned })) in self.operations.iter().enumerate() {
            write!(f, "{} {returned} of {started} {kind}", if index == 0 { "; returned:" } else { "," })?;
        }
        Ok(())
    }
}

//! Detects a sweep that passed only because it checked nothing.

use std::collections::BTreeSet;

use crate::testing::sim::coverage::Coverage;
use crate::testing::sim::report::Report;

/// A sweep fails if more than one in this many seeds has an undecided history. A smaller share only produces
/// a warning.
const SEEDS_PER_UNDECIDED: u64 = 5;

/// The coverage requirements that a test has opted out of.
#[derive(Clone, Debug, Default)]
pub(super) struct Exemptions {
    /// The kinds of operation that need not succeed.
    pub(super) failing_kinds: BTreeSet<String>,
    pub(super) may_compare_nothing: bool,
}

impl Exemptions {
    /// Describes each check that had nothing to work on in any seed, and what to do about it.
    pub(super) fn gaps(&self, report: &Report) -> Vec<String> {
        let coverage = &report.coverage;
        let mut gaps = fault_gaps(coverage);

        let empty = coverage.histories.iter().filter(|(_, operations)| **operations == 0);
        gaps.extend(empty.map(|(model, _)| {
            format!("the history is empty for `{model}`: have the clients record their operations")
        }));
        gaps.extend(self.operation_gaps(coverage));

        if coverage.reports > 0 && coverage.compared_reports == 0 && !self.may_compare_nothing {
            gaps.push(
                "`sim::agree` compared nothing, because no key had two reports from honest hosts: use the \
                 same key on every replica, or call `Simulation::may_compare_nothing` if there is only one"
                    .to_owned(),
            );
        }
        if coverage.undecided.len() as u64 * SEEDS_PER_UNDECIDED > report.seeds() {
            gaps.extend(coverage.describe_undecided());
        }
        gaps
    }

    fn operation_gaps(&self, coverage: &Coverage) -> Vec<String> {
        // One kind may include reads as well as writes, for example if the operation is a struct.
        let has_written = coverage.operations.values().any(|outcomes| outcomes.has_successful_write);

        let required = coverage.operations.iter().filter(|(kind, _)| !self.failing_kinds.contains(*kind));
        let gaps = required.filter_map(|(kind, outcomes)| {
            let gap = if outcomes.returned == 0 {
                format!("no {kind} ever succeeded")
            } else if outcomes.has_failed_write && !has_written {
                format!("no {kind} that changes the model ever succeeded")
            } else {
                return None;
            };

            Some(format!(
                "{gap}: set GORUMS_SEED to run one seed, and read the errors in its trace. If they are \
                 expected, call `Simulation::may_always_fail([{kind:?}])`"
            ))
        });
        gaps.collect()
    }
}

fn fault_gaps(coverage: &Coverage) -> Vec<String> {
    let mut gaps = Vec::new();
    if coverage.nemesis_targets.values().any(|has_targets| !has_targets) {
        gaps.push(
            "a nemesis had no hosts to target: add the hosts before you await it, and check that `among` and \
             `only` leave it some",
        );
    }
    if coverage.budgeted_crashes > 0 && coverage.recoveries == 0 {
        gaps.push(
            "no node recovered from a crash, so the nemesis did not crash any more nodes: call \
             `Host::recovered` in the node's program",
        );
    }
    if coverage.returned_under_faults == Some(0) {
        gaps.push(
            "no operation returned while the nemesis was running: start the clients earlier, or run the \
             nemesis for longer",
        );
    }
    gaps.into_iter().map(str::to_owned).collect()
}

//! G1: the order in which handlers start, and that each waits for its turn.

use std::collections::{BTreeMap, BTreeSet};

use crate::plan::Plan;
use crate::record::Run;
use crate::verdict::Verdict;

/// What one node has handled so far for one order key of one client.
#[derive(Default)]
struct Line<'a> {
    /// The handler that started last.
    previous: Option<&'a Run>,
    /// The last ordered call that started on each stream.
    last_on_stream: BTreeMap<&'a (String, u64), usize>,
    /// All ordered calls that have started.
    started: BTreeSet<usize>,
}

pub fn judge(plan: &Plan, runs: &[Run], verdict: &mut Verdict) {
    let mut lines = BTreeMap::<_, Line<'_>>::new();
    for run in runs {
        let call = &plan.calls[run.call];
        let line = lines.entry((call.client, call.options.order_key, run.node)).or_default();
        let mut violates = |rule, how: String| {
            verdict.add(
                rule,
                format_args!(
                    "at {:?}, call {} starts at node {} {how}",
                    run.started.time, run.call, run.node
                ),
            );
        };
        if let Some(previous) = line.previous.replace(run) {
            if previous.passed_turn.is_none_or(|passed| passed > run.started) {
                violates("G1 turns", format!("while call {} holds the turn", previous.call));
            }
            if previous.stream.0 == run.stream.0 && previous.stream.1 > run.stream.1 {
                violates("G1 order of streams", format!("although stream {} is in use", previous.stream.1));
            }
        }
        if !call.is_ordered() {
            continue;
        }
        if let Some(last) = line.last_on_stream.insert(&run.stream, run.call).filter(|last| *last >= run.call)
        {
            violates("G1 order", format!("after call {last} of the same stream"));
        }
        if let Some(later) =
            line.started.last().filter(|later| **later > run.call && !line.started.contains(&run.call))
        {
            violates("G1 order", format!("for the first time after call {later}"));
        }
        line.started.insert(run.call);
    }
}

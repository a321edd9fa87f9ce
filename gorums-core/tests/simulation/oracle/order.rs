//! Checks G1: handlers start in order, and each waits for its turn.

use std::collections::BTreeMap;
use std::time::Duration;

use gorums::testing::sim;

use super::limits::Load;
use crate::plan::Plan;
use crate::record::{Record, Run};
use crate::verdict::Verdict;

/// The requests that one node has handled so far for a given client and order key.
#[derive(Default)]
struct Line<'a> {
    /// The most recently started handler that is not parallel.
    previous: Option<&'a Run>,
    /// The latest ordered call that has started on each stream.
    last_on_stream: BTreeMap<&'a (String, u64), usize>,
    /// All ordered calls that have started, and when each first did.
    started: BTreeMap<usize, Duration>,
}

pub fn judge(plan: &Plan, record: &Record, load: &Load<'_>, verdict: &mut Verdict) {
    let mut lines = BTreeMap::<_, Line<'_>>::new();
    for run in &record.runs {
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
        let holds_turn = |other: &Run| other.passed_turn.is_none_or(|passed| passed > run.started);

        if run.is_parallel {
            // A parallel handler may start after later calls, but only once all earlier calls have released
            // the turn.
            if call.is_ordered() {
                let is_earlier = |other: &Run| other.call < run.call && plan.calls[other.call].is_ordered();
                if let Some(previous) = line.previous
                    && previous.stream == run.stream
                    && is_earlier(previous)
                    && holds_turn(previous)
                {
                    violates("G1 turns", format!("while call {} holds the turn", previous.call));
                }

                let latest = line.last_on_stream.entry(&run.stream).or_insert(run.call);
                sim::count("a parallel handler was overtaken", (*latest > run.call).into());
                *latest = run.call.max(*latest);
                line.started.entry(run.call).or_insert(run.started.time);
            }
            continue;
        }

        if let Some(previous) = line.previous.replace(run) {
            if holds_turn(previous) {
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
        if !line.started.contains_key(&run.call)
            && let Some((later, overtaken_at)) = line.started.range(run.call..).next()
        {
            // If the node rejected the first copy and its reply was lost, the first run is that of the second
            // copy, which G1 does not order.
            let in_flight = record.calls[run.call].started.unwrap().time..=*overtaken_at;
            if call.is_idempotent && load.can_refuse(Some(call.client), run.node, &in_flight) {
                sim::reached("a rejected request ran when it was resent");
            } else {
                violates("G1 order", format!("for the first time after call {later}"));
            }
        }
        line.started.entry(run.call).or_insert(run.started.time);
    }
}

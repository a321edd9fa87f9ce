//! The record of a run. It is stored outside the hosts, so that it survives their crashes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use gorums::testing::sim;
use gorums::{Configuration, NodeError, QuorumError, QuorumErrorKind};

use crate::plain::{PLAIN_CALLS, PlainCall};
use crate::plan::Plan;
use crate::plan::call::Nested;
use crate::verdict::Verdict;

/// A plan and the record of its execution, shared by all hosts.
pub struct Scenario {
    pub plan: Plan,
    record: Mutex<Record>,
}

impl Scenario {
    pub fn new(plan: Plan) -> Arc<Self> {
        let calls = plan.calls.iter().map(|_| CallRecord::default()).collect();
        Arc::new(Self { plan, record: Mutex::new(Record { calls, ..Record::default() }) })
    }

    pub fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    pub fn violation(&self, rule: &'static str, how: impl std::fmt::Display) {
        sim::note(format_args!("VIOLATION {rule}: {how}"));
        self.record().verdict.add(rule, how);
    }
}

#[derive(Default)]
pub struct Record {
    /// What each caller observed, indexed by call number.
    pub calls: Vec<CallRecord>,
    /// All handler runs, in the order in which they started.
    pub runs: Vec<Run>,
    pub plain_calls: [PlainCall; PLAIN_CALLS],
    pub probes: Vec<Probe>,
    pub nested_failures: Vec<NestedFailure>,
    /// The history of each `missed` counter, keyed by client and node.
    pub missed: BTreeMap<(usize, u32), MissedCounter>,
    /// The streams in use at the end of the run, keyed by client, order key and node.
    pub last_streams: BTreeMap<(usize, u8, u32), StreamName>,
    /// The node's connection count when the client was last notified of a new connection, keyed by client and
    /// node.
    pub notified_connections: BTreeMap<(usize, u32), u64>,
    /// The nodes whose disks are currently slow, and the extra delay per unit of work.
    pub slow_disks: BTreeMap<u32, Duration>,
    pub verdict: Verdict,
    moments: usize,
}

impl Record {
    pub fn now(&mut self) -> Moment {
        self.moments += 1;
        Moment { order: self.moments, time: sim::elapsed() }
    }

    /// Samples the `missed` counter of each of the client's nodes.
    pub fn read_missed(&mut self, client: usize, nodes: &Configuration) {
        for node in nodes {
            let counter = self.missed.entry((client, node.id().get())).or_default();
            let count = node.stats().missed as usize;
            let now = sim::elapsed();
            assert!(count >= counter.rises.len(), "the `missed` counter of {node} decreased to {count}");

            counter.rises.resize(count, counter.read_at..=now);
            counter.read_at = now;
        }
    }

    pub fn runs_of(&self, call: usize) -> impl Iterator<Item = &Run> + Clone {
        self.calls[call].runs.iter().map(|run| &self.runs[*run])
    }
}

/// Identifies a stream by its channel's name and its sequence number within that channel, starting at 1.
pub type StreamName = (String, u64);

pub fn parse_stream_name(name: &str) -> StreamName {
    let (channel, dial) = name.split_once('.').unwrap();
    (channel.to_owned(), dial.parse().unwrap())
}

/// An extra call, outside the plan, that checks whether the nodes respond.
pub struct Probe {
    pub client: usize,
    /// The rule that is violated if the probe fails.
    pub rule: &'static str,
    pub time: RangeInclusive<Duration>,
    /// The probe's errors, or an empty list if it succeeded.
    pub errors: Vec<NodeError>,
}

/// A nested call that failed even though the run had no faults.
#[derive(Debug)]
pub struct NestedFailure {
    pub call: Nested,
    pub kind: QuorumErrorKind,
    pub time: RangeInclusive<Duration>,
    pub errors: Vec<NodeError>,
}

/// The history of one node's `NodeStats::missed` counter, as sampled by a client.
#[derive(Default)]
pub struct MissedCounter {
    /// For each increment, the times of the samples just before and after it.
    pub rises: Vec<RangeInclusive<Duration>>,
    read_at: Duration,
    /// Whether the counter has settled, with no outstanding requests left to count.
    pub is_final: bool,
    pub probe_miss: Option<Miss>,
}

/// A request that may be counted as missed.
#[derive(Clone, Debug)]
pub struct Miss {
    /// The call number, or `None` for a probe.
    pub call: Option<usize>,
    /// Whether the request must be counted as missed.
    pub is_certain: bool,
    pub time: RangeInclusive<Duration>,
}

/// A timestamp that also orders events within the same millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    order: usize,
    pub time: Duration,
}

/// What the caller observed during a call.
#[derive(Debug, Default)]
pub struct CallRecord {
    pub started: Option<Moment>,
    pub result: Option<(Moment, CallResult)>,
    /// The time at which the caller finished reading or dropped the call.
    pub ended: Option<Moment>,
    pub was_dropped: bool,
    /// The result that the caller received for each node.
    pub nodes: BTreeMap<u32, NodeResult>,
    /// The errors returned by the `each` function, with their timestamps.
    pub step_errors: Vec<(Duration, NodeError)>,
    /// The number of stream updates that the caller read from each node.
    pub updates: BTreeMap<u32, usize>,
    /// The times at which gorums pulled each chunk from the upload's source.
    pub chunks_offered: Vec<Duration>,
    /// The indices of this call's handler runs in `Record::runs`.
    pub runs: Vec<usize>,
}

#[derive(Debug)]
pub enum CallResult {
    Succeeded,
    NodeFailed(NodeError),
    QuorumFailed(QuorumError),
    /// A stream was read to its end.
    StreamEnded,
}

#[derive(Debug)]
pub enum NodeResult {
    Replied,
    Failed(NodeError),
}

/// A single execution of a handler on a node.
#[derive(Debug)]
pub struct Run {
    pub call: usize,
    pub node: u32,
    pub stream: StreamName,
    pub started: Moment,
    /// The deadline that the handler was given.
    pub deadline: Option<Duration>,
    /// Whether the method is `parallel`, in which case the turn is released before the handler starts.
    pub is_parallel: bool,
    /// The time at which the handler released its turn.
    pub passed_turn: Option<Moment>,
    /// The time at which the handler noticed that its call was cancelled or had expired.
    pub cancelled: Option<Duration>,
    /// The time at which the handler returned or was dropped.
    pub ended: Option<Moment>,
    /// Whether the handler may have had side effects.
    pub has_effect: bool,
    /// The time at which the handler completed all of its work.
    pub completed: Option<Moment>,
}

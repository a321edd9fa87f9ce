//! What happened in a run. It is kept outside of the hosts, so it survives their crashes.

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

/// A plan, and the record of its run. All hosts share one.
pub struct Scene {
    pub plan: Plan,
    record: Mutex<Record>,
}

impl Scene {
    pub fn new(plan: Plan) -> Arc<Self> {
        let calls = plan.calls.iter().map(|_| Called::default()).collect();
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
    /// By the number of the call.
    pub calls: Vec<Called>,
    /// In the order in which the handlers started.
    pub runs: Vec<Run>,
    pub plain_calls: [PlainCall; PLAIN_CALLS],
    pub probes: Vec<Probe>,
    pub nested_failures: Vec<NestedFailure>,
    /// By client and node.
    pub missed: BTreeMap<(usize, u32), MissedCounter>,
    /// The stream that is in use at the end, by client, order key and node.
    pub last_streams: BTreeMap<(usize, u8, u32), StreamName>,
    /// By client and node: how many connections had been made when the client last heard of a new one.
    pub connections_heard_of: BTreeMap<(usize, u32), u64>,
    /// The nodes whose disks are slow now, with the time that each piece of work takes longer.
    pub slow_disks: BTreeMap<u32, Duration>,
    pub verdict: Verdict,
    moments: usize,
}

impl Record {
    pub fn now(&mut self) -> Moment {
        self.moments += 1;
        Moment { order: self.moments, time: sim::elapsed() }
    }

    /// Reads `missed` of each node of a client.
    pub fn read_missed(&mut self, client: usize, nodes: &Configuration) {
        for node in nodes {
            let counter = self.missed.entry((client, node.id().get())).or_default();
            let (count, now) = (node.stats().missed as usize, sim::elapsed());
            assert!(count >= counter.rises.len(), "`missed` of {node} has fallen to {count}");
            counter.rises.resize(count, counter.read_at..=now);
            counter.read_at = now;
        }
    }

    pub fn runs_of(&self, call: usize) -> impl Iterator<Item = &Run> + Clone {
        self.calls[call].runs.iter().map(|run| &self.runs[*run])
    }
}

/// The name of a client's channel, and the number of the stream among that channel's streams, from 1.
pub type StreamName = (String, u64);

pub fn parse_stream_name(name: &str) -> StreamName {
    let (channel, dial) = name.split_once('.').unwrap();
    (channel.to_owned(), dial.parse().unwrap())
}

/// A call that is not in the plan, and checks that the nodes answer.
pub struct Probe {
    pub client: usize,
    /// The rule that it breaks if it fails.
    pub rule: &'static str,
    pub time: RangeInclusive<Duration>,
    /// Empty if it has succeeded.
    pub errors: Vec<NodeError>,
}

/// A call of a handler that has failed although nothing was broken.
#[derive(Debug)]
pub struct NestedFailure {
    pub call: Nested,
    pub kind: QuorumErrorKind,
    pub time: RangeInclusive<Duration>,
    pub errors: Vec<NodeError>,
}

/// What a client has seen of `NodeStats::missed` for one node.
#[derive(Default)]
pub struct MissedCounter {
    /// For each rise by one, the times of the readings before and after it.
    pub rises: Vec<RangeInclusive<Duration>>,
    read_at: Duration,
    /// Nothing is left that could still be counted.
    pub is_final: bool,
    pub of_probe: Option<Miss>,
}

/// A request that may be counted as missed.
#[derive(Clone, Debug)]
pub struct Miss {
    /// `None` for a probe.
    pub call: Option<usize>,
    /// It has to be counted.
    pub is_certain: bool,
    pub time: RangeInclusive<Duration>,
}

/// A time that also orders what happens within one millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    order: usize,
    pub time: Duration,
}

/// A call, as its caller saw it.
#[derive(Debug, Default)]
pub struct Called {
    pub started: Option<Moment>,
    pub result: Option<(Moment, CallResult)>,
    /// When the caller had read all that it wanted, or dropped the call.
    pub ended: Option<Moment>,
    pub was_dropped: bool,
    /// What the caller was told of each node.
    pub nodes: BTreeMap<u32, Told>,
    /// The errors of the steps of `each`, with their times.
    pub step_errors: Vec<(Duration, NodeError)>,
    /// How many updates of a stream it has read from each node.
    pub updates: BTreeMap<u32, usize>,
    /// When gorums took each chunk of an upload from its source.
    pub chunks_offered: Vec<Duration>,
    /// The indices of its runs.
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
pub enum Told {
    Replied,
    Failed(NodeError),
}

/// One time that a node handled a request.
#[derive(Debug)]
pub struct Run {
    pub call: usize,
    pub node: u32,
    pub stream: StreamName,
    pub started: Moment,
    /// The deadline that the handler was given.
    pub deadline: Option<Duration>,
    /// Its method is `parallel`, so it held the turn only before it started.
    pub is_parallel: bool,
    /// When it let the next handler start.
    pub passed_turn: Option<Moment>,
    /// When it learned that its call was cancelled or past its deadline.
    pub cancelled: Option<Duration>,
    /// When it returned or was dropped.
    pub ended: Option<Moment>,
    /// It has changed something, as far as a caller has to assume.
    pub has_effect: bool,
    /// When it had done all of its work.
    pub completed: Option<Moment>,
}

//! What happened in a run. It is kept outside of the hosts, so it survives their crashes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use gorums::testing::sim;
use gorums::{NodeError, QuorumError};

use crate::plan::Plan;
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
    /// `NodeStats::missed` at the end, by client and node, less the calls that the plan does not have.
    pub missed: BTreeMap<(usize, u32), u64>,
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

    pub fn runs_of(&self, call: usize) -> impl Iterator<Item = &Run> + Clone {
        self.calls[call].runs.iter().map(|run| &self.runs[*run])
    }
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
    /// The errors of the steps of `each`, with their nodes.
    pub step_errors: Vec<NodeError>,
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
    /// The name of the client's channel, and the number of the stream among that channel's streams.
    pub stream: (String, u64),
    pub started: Moment,
    /// The deadline that the handler was given.
    pub deadline: Option<Duration>,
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

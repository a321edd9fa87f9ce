//! The decisions of an exploring run, as plain data.
//!
//! A plan has no absolute times. Operations are ordered relative to one another, and faults are attached to
//! the events of an operation, so the remaining steps keep their meaning when shrinking removes others.

mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::testing::sim::trace::HostId;

/// Everything that a strategy decided in one run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::testing::sim) struct Plan {
    /// The operations, in the order in which they start. Only a workload has any.
    pub(super) operations: Vec<Operation>,
    pub(super) faults: Vec<Fault>,
    /// The end of a workload's exploration is scheduled like one more operation, with this delay.
    pub(in crate::testing::sim) tail: Duration,
}

/// A workload operation. It starts `delay` after the previous one has started, and all operations that
/// [precede](Self::ends_before) it have ended.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Operation {
    /// Operations are numbered from 1.
    pub(super) number: usize,
    pub(super) client: HostId,
    pub(super) is_write: bool,
    /// The index among the workload's reads or writes.
    pub(super) kind: usize,
    pub(super) delay: Duration,
    /// The number of the first operation that started after this one had ended.
    pub(super) ends_before: Option<usize>,
}

/// A fault. It begins `delay` after its cue, and lasts until the first of its three end conditions holds.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Fault {
    /// Faults are numbered from 1, independently of operations.
    pub(super) number: usize,
    pub(super) effect: Effect,
    pub(super) cue: Cue,
    pub(super) delay: Duration,
    /// The maximum duration.
    pub(super) limit: Duration,
    pub(super) end: Option<Cue>,
    /// How long the fault continues after `end`.
    pub(super) end_delay: Duration,
    /// As for an [operation](Operation::ends_before). It ends the fault if `end` no longer occurs in a shrunk
    /// run.
    pub(super) ends_before: Option<usize>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Effect {
    Hold(Hold),
    /// One of the nemesis's own kinds of fault, such as a crash, given by its index.
    Host {
        kind: usize,
        host: HostId,
    },
    /// The peers talk to this copy of a node. With `hears_both`, its twin can also call them.
    Twins {
        copy: HostId,
        peers: BTreeSet<HostId>,
        hears_both: bool,
    },
}

/// Blocks the links between a host and some of its peers.
///
/// It acts on byte streams, never on single messages, so nothing overtakes a held message, and a connection
/// breaks if it loses one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Hold {
    pub(super) host: HostId,
    pub(super) peers: BTreeSet<HostId>,
    pub(super) direction: Direction,
    /// Whether the traffic is lost, instead of being delivered when the hold ends.
    pub(super) is_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Direction {
    Outgoing,
    Incoming,
    Both,
}

/// Identifies one event in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cue {
    /// The operation that the event belongs to, or 0 before the first one. A message belongs to its caller's
    /// operation if there is one, and otherwise to the operation that started last.
    pub(super) operation: usize,
    pub(super) moment: Moment,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Moment {
    /// The exploration starts.
    #[default]
    Start,
    /// The operation ends.
    End,
    /// A call reaches a milestone, after `skips` others within the operation have reached it with the same host
    /// and topic. `host` is the caller of a round, and the server in all later milestones.
    Call { milestone: Milestone, host: HostId, topic: Topic, skips: usize },
}

/// How far a call has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Milestone {
    RoundSent,
    RequestReceived,
    ReplySent,
    ReplyReceived,
}

/// A hash of a method and its variant. A collision only makes the explorer treat two topics as one.
pub(super) type Topic = u16;

impl Hold {
    /// Returns the sender and receiver of each blocked link.
    pub(super) fn links(&self) -> impl Iterator<Item = (HostId, HostId)> {
        let outgoing = self.peers.iter().filter(|_| self.direction != Direction::Incoming);
        let incoming = self.peers.iter().filter(|_| self.direction != Direction::Outgoing);
        outgoing.map(|peer| (self.host, *peer)).chain(incoming.map(|peer| (*peer, self.host)))
    }
}

/// The edits that shrinking makes.
impl Plan {
    pub(in crate::testing::sim) fn operation_numbers(&self) -> Vec<usize> {
        self.operations.iter().map(|operation| operation.number).collect()
    }

    pub(in crate::testing::sim) fn fault_numbers(&self) -> Vec<usize> {
        self.faults.iter().map(|fault| fault.number).collect()
    }

    pub(in crate::testing::sim) fn uses_client(&self, client: HostId) -> bool {
        self.operations.iter().any(|operation| operation.client == client)
    }

    pub(in crate::testing::sim) fn without_faults(&self, numbers: &[usize]) -> Self {
        let mut plan = self.clone();
        plan.faults.retain(|fault| !numbers.contains(&fault.number));
        plan
    }

    /// Removes operations, and the faults that begin with them. A fault that ended with one of them now ends
    /// with the last remaining operation before it, unless the fault began there.
    pub(in crate::testing::sim) fn without_operations(&self, numbers: &[usize]) -> Self {
        let mut plan = self.clone();
        plan.operations.retain(|operation| !numbers.contains(&operation.number));
        plan.faults.retain(|fault| !numbers.contains(&fault.cue.operation));

        let remaining = plan.operation_numbers();
        for fault in &mut plan.faults {
            if let Some(end) = fault.end.filter(|end| numbers.contains(&end.operation)) {
                let between = fault.cue.operation + 1..end.operation;
                let earlier = remaining.iter().rfind(|number| between.contains(number));
                fault.end = earlier.map(|number| Cue { operation: *number, moment: Moment::End });
            }
        }
        plan
    }

    /// Like [`without_operations`](Self::without_operations) for consecutive operations, but lets the time
    /// that they took pass idly, because a timeout may depend on it. `starts` has each operation's start time.
    pub(in crate::testing::sim) fn idling_through(
        &self,
        numbers: &[usize],
        starts: &BTreeMap<usize, Duration>,
    ) -> Option<Self> {
        let first = self.operations.iter().find(|operation| numbers.contains(&operation.number))?;
        let mut plan = self.without_operations(numbers);
        let next = plan.operations.iter_mut().find(|operation| operation.number > first.number)?;

        next.delay = first.delay + starts.get(&next.number)?.saturating_sub(*starts.get(&first.number)?);
        Some(plan)
    }
}

//! Decides when a call asks which node: in [stages](crate::Stage), one after the other, or [again](Retry) after a failure.
//!
//! Calls and [`each`](crate::Each) share it. It sends nothing itself: it names the [steps](Step) that are due, and has one timer for
//! the next ones. Nodes are identified by their index.

use std::task::Context;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::call::stage::{Selection, WouldDecide};
use crate::error::{Fault, NodeError};
use crate::id::NodeId;
use crate::link::calls::options::Retry;
use crate::util::alarm::Alarm;
use crate::util::ordered::OrderedMap;

/// What is due at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Begin the first attempt, or the next one.
    Start,
    /// Give up the attempt that is [watched](Scheduler::watch_attempt).
    TimeOut,
}

pub(super) type Steps = SmallVec<[(usize, Step); 4]>;

/// The attempts of one call.
pub(super) struct Scheduler {
    plan: Plan,
    alarm: Alarm,
}

/// A staged call has no retries, because it asks the next node instead.
#[allow(clippy::large_enum_variant, reason = "a call keeps its scheduler in a box")]
enum Plan {
    Stages(Stages),
    Retries(Retries),
}

struct Stages {
    selection: Selection,
    /// When more nodes are asked although none has failed.
    next_stage_at: Option<Instant>,
    hedge: Hedge,
    deadline: Option<Instant>,
}

/// Which nodes a call asks if those that it has asked are slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hedge {
    /// All others, after this delay.
    AllAfter(Duration),
    /// The next one, when the last has had its share of the time that is left.
    OneByOne,
    /// None, because the request must not run twice.
    Never,
}

impl Hedge {
    pub(super) fn is_failover(self) -> bool {
        matches!(self, Self::OneByOne | Self::Never)
    }
}

struct Retries {
    policy: Retry,
    /// The nodes that have failed, or whose attempts are watched.
    nodes: OrderedMap<usize, NodeRetries>,
    /// A seeded source of jitter, for tests that must be reproducible.
    jitter: Option<fastrand::Rng>,
}

#[derive(Default)]
struct NodeRetries {
    /// How many attempts have failed and were followed by another.
    retried_failures: u32,
    last_fault: Option<Fault>,
    next_step: Option<(Instant, Step)>,
}

impl Scheduler {
    /// Schedules a call that starts `now`. The nodes of its first stage are due at once.
    pub(super) fn staged(
        selection: Selection,
        hedge: Hedge,
        now: Instant,
        deadline: Option<Instant>,
    ) -> Self {
        let next_stage_at = match hedge {
            // Leave half of the time to the other nodes.
            Hedge::AllAfter(delay) => {
                now.checked_add(deadline.map_or(delay, |deadline| delay.min((deadline - now) / 2)))
            }
            Hedge::OneByOne | Hedge::Never => None,
        };
        let stages = Stages { selection, next_stage_at, hedge, deadline };
        Self { plan: Plan::Stages(stages), alarm: Alarm::default() }
    }

    /// Schedules a call that has asked all its nodes.
    pub(super) fn retried(policy: Retry, jitter_seed: Option<u64>) -> Self {
        let jitter = jitter_seed.map(fastrand::Rng::with_seed);
        let retries = Retries { policy, nodes: OrderedMap::default(), jitter };
        Self { plan: Plan::Retries(retries), alarm: Alarm::default() }
    }

    /// Takes the steps that are due. Call it until there are none: only then is the timer set for the next.
    pub(super) fn poll_steps(
        &mut self,
        successes_and_failures: (usize, usize),
        cx: &mut Context<'_>,
    ) -> Steps {
        let has_fired = self.alarm.poll_at(self.next_step_at(), cx).is_ready();
        match &mut self.plan {
            Plan::Stages(stages) => {
                if has_fired {
                    let is_last_stage = matches!(stages.hedge, Hedge::AllAfter(_));
                    stages.selection.raise_wanted_node_count(if is_last_stage { usize::MAX } else { 1 });
                }
                self.take_stage(successes_and_failures)
            }
            Plan::Retries(retries) if has_fired => retries.take_steps(Some(Instant::now())),
            Plan::Retries(_) => Steps::new(),
        }
    }

    fn next_step_at(&self) -> Option<Instant> {
        match &self.plan {
            Plan::Stages(stages) => stages.next_stage_at.filter(|_| stages.selection.unasked_count() > 0),
            Plan::Retries(retries) => retries.nodes.values().filter_map(|node| Some(node.next_step?.0)).min(),
        }
    }

    /// Takes the nodes that a staged call has to ask by now, without a look at the timer.
    pub(super) fn take_stage(&mut self, successes_and_failures: (usize, usize)) -> Steps {
        let mut steps = Steps::new();
        let Plan::Stages(stages) = &mut self.plan else { return steps };
        for node in stages.selection.take_nodes_to_ask(successes_and_failures) {
            steps.push((*node, Step::Start));
        }
        if stages.hedge == Hedge::OneByOne && !steps.is_empty() {
            let (now, shares) = (Instant::now(), stages.selection.unasked_count() as u32 + 1);
            stages.next_stage_at = stages.deadline.map(|deadline| now + (deadline - now) / shares);
        }
        steps
    }

    /// Lets a staged call ask other nodes instead of the `failed` ones.
    pub(super) fn replace_failed(&mut self, ids: &[NodeId], failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Plan::Stages(stages) = &mut self.plan {
            stages.selection.select_minimal_quorum(ids, failed, rule);
        }
    }

    /// Makes `node` the next one that a staged call asks, unless it was asked already.
    pub(super) fn ask_next(&mut self, node: usize) {
        if let Plan::Stages(stages) = &mut self.plan {
            stages.selection.ask_next(node);
        }
    }

    /// Whether the call asks one node after the other.
    pub(super) fn is_failover(&self) -> bool {
        matches!(&self.plan, Plan::Stages(stages) if stages.hedge.is_failover())
    }

    /// When an attempt that starts `now` is given up.
    pub(super) fn attempt_deadline(&self, now: Instant) -> Option<Instant> {
        let Plan::Retries(retries) = &self.plan else { return None };
        retries.policy.attempt_deadline(now)
    }

    /// Schedules the timeout of an attempt that starts `now`, if attempts have one.
    pub(super) fn watch_attempt(&mut self, node: usize, now: Instant) {
        if let (Some(deadline), Plan::Retries(retries)) = (self.attempt_deadline(now), &mut self.plan) {
            retries.nodes.get_or_insert_with(node, NodeRetries::default).next_step =
                Some((deadline, Step::TimeOut));
        }
    }

    /// Cancels the timeout of an attempt that has ended.
    pub(super) fn end_attempt(&mut self, node: usize) {
        if let Plan::Retries(retries) = &mut self.plan
            && let Some(node) = retries.nodes.get_mut(&node)
        {
            node.next_step.take_if(|(_, step)| *step == Step::TimeOut);
        }
    }

    /// Schedules another attempt after this error, if the policy wants one, and then `is_allowed` agrees. Returns its back-off.
    pub(super) fn try_retry(
        &mut self,
        node: usize,
        error: &NodeError,
        is_allowed: impl FnOnce() -> bool,
    ) -> Option<Duration> {
        let Plan::Retries(Retries { policy, nodes, jitter }) = &mut self.plan else { return None };
        let node = nodes.get_or_insert_with(node, NodeRetries::default);
        let failures = node.retried_failures.saturating_add(1);
        if !policy.wants_retry(error, failures) || !is_allowed() {
            return None;
        }
        let delay =
            policy.retry_delay(failures, jitter.as_mut().map_or_else(fastrand::f64, fastrand::Rng::f64));
        *node = NodeRetries {
            retried_failures: failures,
            last_fault: Some(error.fault().clone()),
            next_step: Some((Instant::now() + delay, Step::Start)),
        };
        Some(delay)
    }

    /// The fault after which a node was last scheduled for a retry.
    pub(super) fn last_fault(&self, node: usize) -> Option<&Fault> {
        let Plan::Retries(retries) = &self.plan else { return None };
        retries.nodes.get(&node)?.last_fault.as_ref()
    }

    /// Takes all retries and timeouts that are scheduled, if there are any, and then `is_cancelled` returns true.
    pub(super) fn cancel_retries_if(&mut self, is_cancelled: impl FnOnce() -> bool) -> Steps {
        let has_steps = self.next_step_at().is_some();
        let Plan::Retries(retries) = &mut self.plan else { return Steps::new() };
        if has_steps && is_cancelled() { retries.take_steps(None) } else { Steps::new() }
    }
}

impl Retries {
    /// Takes the steps that are due `by` this time, or all steps.
    fn take_steps(&mut self, by: Option<Instant>) -> Steps {
        let mut steps = Steps::new();
        self.nodes.for_each_mut(|index, node| {
            if let Some((_, step)) = node.next_step.take_if(|(due, _)| by.is_none_or(|by| *due <= by)) {
                steps.push((index, step));
            }
        });
        steps
    }
}

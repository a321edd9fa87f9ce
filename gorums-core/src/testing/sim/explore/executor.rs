//! Carries out a strategy's decisions, and records them.
//!
//! It skips any fault that the nemesis does not allow, so neither the policy nor shrinking can exceed the
//! user's limits.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio_util::sync::CancellationToken;

use super::coverage::ExplorationCoverage;
use super::holds::{HoldRecord, Holds};
use super::observer::{Event, EventKind};
use super::pacer::Outcome;
use super::plan::{Cue, Effect, Fault, Operation, Plan};
use super::{Context, Decisions};
use crate::testing::sim::activity::Action;
use crate::testing::sim::host::Host;
use crate::testing::sim::nemesis::{FaultKind, HostFault};
use crate::testing::sim::script::names;
use crate::testing::sim::trace::{HostId, Message};
use crate::testing::sim::world::{FaultRecord, Role, World, derive_rng, derive_seed};

/// The decisions that an exploring run has made so far. It is complete whenever the run fails.
#[derive(Clone, Default)]
pub(in crate::testing::sim) struct Recording {
    pub(in crate::testing::sim) plan: Plan,
    /// When each operation started, by number.
    pub(in crate::testing::sim) starts: BTreeMap<usize, Duration>,
    /// The workload's clients, in order.
    pub(in crate::testing::sim) clients: Vec<HostId>,
    /// The messages that each hold has stopped, by fault number.
    pub(super) holds: BTreeMap<usize, HoldRecord>,
}

pub(super) struct Executor<'a> {
    context: &'a Context<'a>,
    world: &'a Arc<World>,
    /// The faults that are waiting for their delay to pass, by number.
    scheduled: BTreeMap<usize, Scheduled>,
    active: BTreeMap<usize, Active>,
    holds: Holds<'a>,
    host_faults: FuturesUnordered<LocalBoxFuture<'a, ()>>,
    /// The number of the operation that started last.
    last_operation: usize,
    /// When an operation last started or ended.
    last_change: Duration,
    is_finished: bool,
}

struct Scheduled {
    fault: Fault,
    due: Duration,
    trigger: Trigger,
}

/// The event that triggered a fault, as far as a report needs it.
#[derive(Default)]
pub(super) struct Trigger {
    pub(super) action: Option<Action>,
    /// The requests, if the event is a round.
    pub(super) round: Vec<Arc<Message>>,
}

struct Active {
    due: Duration,
    ends_before: Option<usize>,
    undo: Undo,
}

enum Undo {
    Hold,
    Twins,
    Host(CancellationToken),
}

impl<'a> Executor<'a> {
    pub(super) fn new(context: &'a Context<'a>) -> Self {
        let world = &context.sim.world;
        let executor = Self {
            context,
            world,
            scheduled: BTreeMap::new(),
            active: BTreeMap::new(),
            holds: Holds::new(context.sim),
            host_faults: FuturesUnordered::new(),
            last_operation: 0,
            last_change: world.now(),
            is_finished: false,
        };

        if let Some(pacer) = &context.pacer {
            executor.record(|recording| recording.clients.extend(pacer.clients.keys()));
        }
        executor.count(|coverage| {
            coverage.runs += 1;
            coverage.idle_runs += usize::from(context.pacer.is_some());
            coverage.may_hold |= context.permissions.allows_anywhere(FaultKind::Hold);
            coverage.may_lose |= context.permissions.allows_anywhere(FaultKind::Cut);
        });
        executor
    }

    pub(super) fn observe(&mut self, actions: &[Action]) {
        for action in actions {
            self.holds.observe(action);
        }
    }

    /// Applies the decisions for one event. The order is fixed, so that a replay produces the same trace.
    /// New faults come first, so a fault can take over from another without a gap.
    pub(super) fn apply(&mut self, event: &Event, Decisions { begin, mut end }: Decisions) {
        let now = self.world.now();
        match &event.kind {
            EventKind::Ended(outcome) => self.record_end(outcome),
            EventKind::Round(_) => self.count(|coverage| coverage.rounds += 1),
            EventKind::Start | EventKind::Call(_) => {}
        }

        for fault in begin {
            self.record(|recording| recording.plan.faults.push(fault.clone()));
            if fault.delay.is_zero() {
                self.begin(&fault, &Trigger::of(event));
            } else {
                // By then, the round has probably arrived, so the fault is not aimed at it.
                let trigger = Trigger { round: Vec::new(), ..Trigger::of(event) };
                let due = now + fault.delay;
                self.scheduled.insert(fault.number, Scheduled { fault, due, trigger });
            }
        }

        end.sort_unstable();
        for (number, delay) in end {
            self.end_after(number, event.cue, delay);
        }
    }

    /// Begins and ends the faults whose time has come, and returns when the next one is due.
    pub(super) fn run_due_faults(&mut self) -> Duration {
        let now = self.world.now();
        while let Some(number) =
            self.scheduled.iter().find(|(_, fault)| fault.due <= now).map(|(key, _)| *key)
            && let Some(Scheduled { fault, trigger, .. }) = self.scheduled.remove(&number)
        {
            self.begin(&fault, &trigger);
        }
        self.end_where(|fault| fault.due <= now);

        let begins = self.scheduled.values().map(|fault| fault.due);
        let ends = self.active.values().map(|fault| fault.due);
        begins.chain(ends).min().unwrap_or(Duration::MAX)
    }

    pub(super) fn start(&mut self, operation: &Operation) {
        let number = operation.number;
        self.end_where(|fault| fault.ends_before.is_some_and(|next| next <= number));

        if self.context.pacer.as_ref().is_some_and(|pacer| pacer.issue(operation)) {
            self.reseed(operation);
        }

        let now = self.world.now();
        let delay = now.saturating_sub(self.last_change);
        self.last_operation = number;
        self.last_change = now;

        self.count(|coverage| coverage.operations += 1);
        self.record(|recording| {
            recording.starts.insert(number, now);
            recording.plan.operations.push(Operation { delay, ends_before: None, ..*operation });
        });
    }

    /// Runs the faults that the nemesis implements. Never returns. Cancel safe.
    pub(super) async fn drive_host_faults(&mut self) {
        while self.host_faults.next().await.is_some() {}
        pending::<()>().await;
    }

    /// Ends all faults, and waits for those that cannot end early.
    pub(super) async fn finish(mut self) {
        let tail = self.world.now().saturating_sub(self.last_change);
        self.record(|recording| recording.plan.tail = tail);
        self.is_finished = true;

        self.end_where(|_| true);
        while self.host_faults.next().await.is_some() {}
    }

    /// Gives an operation its own random numbers and latencies. It then keeps its key, and roughly its timing,
    /// when shrinking removes earlier operations.
    fn reseed(&self, operation: &Operation) {
        let World { seed, reduction, .. } = &**self.world;
        let timing = derive_seed(reduction.timing_seed(*seed), operation.number);
        self.world.links.lock().reseed(timing);

        let hosts = &mut self.world.state.lock().hosts;
        for server in hosts.iter_mut().filter(|host| host.role != Role::Client) {
            server.rng = Some(derive_rng(timing, &server.name));
        }
        hosts[operation.client.0].rng =
            Some(derive_rng(reduction.run_seed(*seed), ("operation", operation.number)));
    }

    fn begin(&mut self, fault: &Fault, trigger: &Trigger) {
        let Context { sim, permissions, deadline, .. } = self.context;
        let now = self.world.now();
        let limit = fault.limit.min(permissions.longest()).min(deadline.saturating_sub(now));
        let number = fault.number;

        let undo = match &fault.effect {
            Effect::Hold(hold) => {
                if !hold.peers.iter().all(|peer| permissions.allows_link(hold.kind(), hold.host, *peer)) {
                    return;
                }
                self.holds.begin(number, hold, now + limit, trigger);
                self.count(|coverage| coverage.holds += 1);
                Undo::Hold
            }
            Effect::Host { kind, host } => {
                let end = CancellationToken::new();
                let trigger = trigger.action.as_ref().map(|action| (action, now.saturating_sub(fault.delay)));
                let order = HostFault { number, kind: *kind, host: *host, limit, trigger, end: end.clone() };
                let Some(future) = permissions.inject(sim, &order) else { return };
                self.host_faults.push(future);
                self.count(|coverage| coverage.host_faults += 1);
                Undo::Host(end)
            }
            Effect::Twins { copy, peers, hears_both } => {
                let Some(other) = self.world.links.lock().twin_of(*copy) else { return };
                let may_switch = |peer: &HostId| permissions.allows(FaultKind::SwitchTwin, *peer);
                if !peers.iter().all(|peer| may_switch(peer) && ![*copy, other].contains(peer)) {
                    return;
                }
                self.assign_twins(number, [*copy, other], peers, *hears_both, now + limit);
                Undo::Twins
            }
        };

        self.active.insert(number, Active { due: now + limit, ends_before: fault.ends_before, undo });
    }

    /// Makes `peers` talk to the first of the `copies`.
    fn assign_twins(
        &self,
        number: usize,
        copies: [HostId; 2],
        peers: &BTreeSet<HostId>,
        hears_both: bool,
        end: Duration,
    ) {
        for peer in peers {
            self.world.links.lock().assign_copy(*peer, copies[0], hears_both, number);
        }

        let [copy, other] = copies.map(|id| Host::new(self.world, id));
        let peers = names(&peers.iter().map(|id| Host::new(self.world, *id)).collect::<Vec<_>>());
        let text = if hears_both {
            format!("both {copy} and {other} can call {peers}, whose own calls go to {copy}")
        } else {
            format!("of {copy} and {other}, only {copy} talks to {peers}")
        };

        self.world.announce(format_args!("fault #{number}: {text}"));
        let record = FaultRecord { start: self.world.now(), end, text, kind: Some(FaultKind::SwitchTwin) };
        self.world.state.lock().record_fault(number, record, false);
        self.count(|coverage| coverage.both_twins_heard += usize::from(hears_both));
    }

    fn end_where(&mut self, should_end: impl Fn(&Active) -> bool) {
        let ending = self.active.iter().filter(|(_, fault)| should_end(fault));
        for number in ending.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.end(number);
        }
    }

    /// Ends a fault `delay` after the current event, unless it is not active.
    fn end_after(&mut self, number: usize, cue: Cue, delay: Duration) {
        let Some(active) = self.active.get_mut(&number) else { return };
        active.due = active.due.min(self.world.now() + delay);
        self.record_fault(number, |fault| {
            fault.end = Some(cue);
            fault.end_delay = delay;
        });

        if delay.is_zero() {
            self.end(number);
        }
    }

    fn end(&mut self, number: usize) {
        let Some(Active { undo, .. }) = self.active.remove(&number) else { return };
        self.record_fault(number, |fault| fault.ends_before = Some(self.last_operation + 1));

        match undo {
            Undo::Hold => self.holds.end(number),
            Undo::Twins => self.world.links.lock().unassign_copies(number),
            // The nemesis reports the end of its own faults.
            Undo::Host(end) => return end.cancel(),
        }

        let now = self.world.now();
        self.world.announce(format_args!("fault #{number} ends"));
        self.world.state.lock().faults.entry(number).and_modify(|record| record.end = now);
    }

    fn record_end(&mut self, outcome: &Outcome) {
        if outcome.has_succeeded {
            self.count(|coverage| coverage.idle_runs = 0);
        }

        let number = outcome.operation.number;
        self.last_change = self.world.now();
        self.record(|recording| {
            if let Some(operation) =
                recording.plan.operations.iter_mut().rfind(|other| other.number == number)
            {
                operation.ends_before = Some(self.last_operation + 1);
            }
        });
    }

    fn record_fault(&self, number: usize, change: impl FnOnce(&mut Fault)) {
        self.record(|recording| {
            if let Some(fault) = recording.plan.faults.iter_mut().rfind(|fault| fault.number == number) {
                change(fault);
            }
        });
    }

    /// Updates the recording. `change` runs under the world's lock.
    fn record(&self, change: impl FnOnce(&mut Recording)) {
        change(self.world.state.lock().recording.get_or_insert_default());
    }

    /// Updates the coverage. `change` runs under the world's lock.
    fn count(&self, change: impl FnOnce(&mut ExplorationCoverage)) {
        change(&mut self.world.state.lock().coverage.exploration);
    }
}

/// If the run fails before the exploration ends, its replay must not end any earlier.
impl Drop for Executor<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            let idle = self.world.now().saturating_sub(self.last_change);
            self.record(|recording| recording.plan.tail = idle + self.context.patience);
        }
    }
}

impl Trigger {
    fn of(event: &Event) -> Self {
        match &event.kind {
            EventKind::Round(round) => Self {
                action: round.requests.first().cloned().map(Action::Sent),
                round: round.requests.clone(),
            },
            EventKind::Call(call) => Self { action: Some(call.action.clone()), round: Vec::new() },
            EventKind::Start | EventKind::Ended(_) => Self::default(),
        }
    }
}

//! Blocks links, and explains each hold by what it did to the protocol's messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::executor::{Recording, Trigger};
use super::plan::{Direction, Hold};
use crate::testing::Traffic;
use crate::testing::sim::activity::Action;
use crate::testing::sim::links::Cause;
use crate::testing::sim::nemesis::FaultKind;
use crate::testing::sim::script::{Sim, names};
use crate::testing::sim::trace::{Fate, HostId, Message, Trace};
use crate::testing::sim::world::{FaultRecord, World};

/// The active holds of a run.
pub(super) struct Holds<'a> {
    sim: &'a Sim,
    active: BTreeMap<usize, HoldRecord>,
    in_flight: Vec<Arc<Message>>,
}

/// A hold, and the messages that it has blocked.
#[derive(Clone)]
pub(super) struct HoldRecord {
    number: usize,
    hold: Hold,
    /// The requests of the round that the hold is aimed at. It is empty unless the hold blocks some of them.
    round: Vec<Arc<Message>>,
    /// One blocked message of each other kind.
    blocked: Vec<Arc<Message>>,
}

impl<'a> Holds<'a> {
    pub(super) fn new(sim: &'a Sim) -> Self {
        Self { sim, active: BTreeMap::new(), in_flight: Vec::new() }
    }

    pub(super) fn begin(&mut self, number: usize, hold: &Hold, latest_end: Duration, trigger: &Trigger) {
        let world = &self.sim.world;
        let traffic = if hold.is_lost { Traffic::Drop } else { Traffic::Hold };
        for (from, to) in hold.links() {
            world.links.lock().disturb(from, to, traffic, Cause::Fault(number));
        }

        let text = hold.describe(&world.trace.lock());
        world.announce(format_args!("fault #{number}: {text}"));
        let record = FaultRecord { start: world.now(), end: latest_end, text, kind: Some(hold.kind()) };
        world.state.lock().record_fault(number, record, true);

        let is_aimed = trigger.round.iter().any(|request| hold.blocks(request));
        let round = if is_aimed { trigger.round.clone() } else { Vec::new() };
        let mut active = HoldRecord { number, hold: hold.clone(), round, blocked: Vec::new() };
        for message in &self.in_flight {
            active.record_sent(message);
        }

        active.publish(world);
        self.active.insert(number, active);
    }

    pub(super) fn end(&mut self, number: usize) {
        let Some(active) = self.active.remove(&number) else { return };
        for (from, to) in active.hold.links() {
            self.sim.world.links.lock().heal_one(from, to, Cause::Fault(number));
        }
    }

    /// Keeps the recording up to date, because the run may fail at any moment.
    pub(super) fn observe(&mut self, action: &Action) {
        for active in self.active.values_mut() {
            let has_changed = match action {
                Action::Sent(message) => active.record_sent(message),
                Action::Received(message) => active.record_received(message),
                Action::Stored(_) | Action::Returned { .. } => false,
            };
            if has_changed {
                active.publish(&self.sim.world);
            }
        }

        if let Action::Sent(message) = action {
            self.in_flight.retain(|message| message.fate.get().is_none());
            self.in_flight.push(message.clone());
        }
    }
}

impl HoldRecord {
    /// Marks the message if the hold blocks it. Returns whether the record has changed.
    fn record_sent(&mut self, message: &Arc<Message>) -> bool {
        let is_blocked = message.fate.get().is_none() && self.hold.blocks(message);
        if is_blocked {
            // If an earlier hold has stopped the message, that one is the cause.
            let _ = message.held_by.compare_exchange(0, self.number, Relaxed, Relaxed);
        }

        // A request that had to wait for its connection still belongs to its round.
        if !message.is_reply && self.round.iter().any(|request| request.call == message.call) {
            self.round.push(message.clone());
            return true;
        }

        let is_alike =
            |other: &Arc<Message>| other.topic() == message.topic() && other.is_reply == message.is_reply;
        let is_new = is_blocked && !self.blocked.iter().any(is_alike);
        if is_new {
            self.blocked.push(message.clone());
        }
        is_new
    }

    /// Unmarks a message that had already crossed its link when the hold began. Returns whether it was marked.
    fn record_received(&mut self, message: &Arc<Message>) -> bool {
        self.blocked.retain(|other| !Arc::ptr_eq(other, message));
        message.held_by.compare_exchange(self.number, 0, Relaxed, Relaxed).is_ok()
    }

    /// Copies this record to the run's recording.
    fn publish(&self, world: &World) {
        world.state.lock().recording.get_or_insert_default().holds.insert(self.number, self.clone());
    }

    /// Describes the hold. Its round comes first only if the hold has stopped nothing else, because any of the
    /// other messages may be the one that matters.
    fn describe(&self, end: Duration, trace: &Trace) -> String {
        let cause = self.hold.describe(trace);
        let others: BTreeSet<_> =
            self.blocked.iter().map(|message| self.name_blocked(message, trace)).collect();

        let Some(request) = self.round.first() else {
            let others = names(&Vec::from_iter(others));
            return if others.is_empty() { cause } else { format!("{cause}, including {others}") };
        };

        let round = name_of(request, trace);
        let reached = self.describe_reach(end, trace);
        if others.is_empty() {
            return format!("{round} from {} reached {reached}: {cause}", trace.name(request.from));
        }

        let mark_repeated = |name| if name == round { format!("a later {name}") } else { name };
        let others = names(&others.into_iter().map(mark_repeated).collect::<Vec<_>>());
        format!("{cause}, including {round} (which reached {reached}) and {others}")
    }

    /// Names a blocked message. One that was already under way survives a loss if nothing else is sent on its
    /// connection.
    fn name_blocked(&self, message: &Message, trace: &Trace) -> String {
        let name = name_of(message, trace);
        let has_survived = self.hold.is_lost && matches!(message.fate.get(), Some(Fate::Arrived(_)));
        if has_survived { format!("{name} (only delayed)") } else { name }
    }

    /// Names the hosts that the round has reached, leaving out held requests that arrived after `end`.
    fn describe_reach(&self, end: Duration, trace: &Trace) -> String {
        let has_arrived = |request: &&Arc<Message>| match request.fate.get() {
            Some(Fate::Arrived(at)) => !request.was_held() || *at < end,
            Some(Fate::Lost) | None => false,
        };

        let hosts: BTreeSet<_> =
            self.round.iter().filter(has_arrived).filter_map(|request| request.to).collect();
        if hosts.is_empty() {
            "no other host".to_owned()
        } else if self.round.iter().all(|request| has_arrived(&request)) {
            host_names(&hosts, trace)
        } else {
            format!("only {}", host_names(&hosts, trace))
        }
    }
}

impl Recording {
    /// Describes each hold by the messages that it has stopped. Their fate is only known at the end of the run.
    pub(in crate::testing::sim) fn explain(&self, faults: &mut BTreeMap<usize, FaultRecord>, trace: &Trace) {
        for (number, hold) in &self.holds {
            if let Some(fault) = faults.get_mut(number) {
                fault.text = hold.describe(fault.end, trace);
            }
        }
    }
}

impl Hold {
    /// Returns the kind of nemesis fault that has the same effect.
    pub(super) fn kind(&self) -> FaultKind {
        if self.is_lost { FaultKind::Cut } else { FaultKind::Hold }
    }

    fn blocks(&self, message: &Message) -> bool {
        self.links().any(|link| message.from.zip(message.to) == Some(link))
    }

    fn describe(&self, trace: &Trace) -> String {
        let host = trace.name(Some(self.host));
        let peers = host_names(&self.peers, trace);
        let effect = if self.is_lost { "lost" } else { "held" };

        match self.direction {
            Direction::Outgoing => format!("traffic from {host} to {peers} is {effect}"),
            Direction::Incoming => format!("traffic from {peers} to {host} is {effect}"),
            Direction::Both => format!("traffic between {host} and {peers} is {effect}"),
        }
    }
}

fn host_names(hosts: &BTreeSet<HostId>, trace: &Trace) -> String {
    names(&hosts.iter().map(|host| trace.name(Some(*host))).collect::<Vec<_>>())
}

fn name_of(message: &Message, trace: &Trace) -> String {
    let prefix = if message.is_reply { "the reply to " } else { "" };
    format!("{prefix}{}", message.name(trace).escape_debug())
}

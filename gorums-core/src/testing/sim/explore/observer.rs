//! Groups the hosts' messages into rounds, and gives each event a [`Cue`] by which a plan can refer to it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;

use futures_util::future::OptionFuture;

use super::Context;
use super::causes::Causes;
use super::pacer::{Outcome, Pacer};
use super::plan::{Cue, Milestone, Moment, Operation, Topic};
use crate::testing::sim::activity::{Action, Subscription};
use crate::testing::sim::host::Host;
use crate::testing::sim::trace::{HostId, Message};
use crate::testing::sim::world::{World, derive_seed};

pub(super) struct Event {
    pub(super) cue: Cue,
    pub(super) kind: EventKind,
}

pub(super) enum EventKind {
    Start,
    Ended(Outcome),
    Round(Round),
    /// A request has arrived, or its reply has been sent or has arrived.
    Call(Call),
}

/// The requests with one topic that a host has sent at one instant.
pub(super) struct Round {
    pub(super) caller: HostId,
    pub(super) topic: Topic,
    /// Never empty. A request that waits for its connection is sent later, and is not included.
    pub(super) requests: Vec<Arc<Message>>,
    /// Whether an operation has [prompted](super::causes) the round.
    pub(super) is_prompted: bool,
}

/// One server's part in a call.
pub(super) struct Call {
    pub(super) milestone: Milestone,
    pub(super) caller: HostId,
    pub(super) server: HostId,
    pub(super) topic: Topic,
    pub(super) action: Action,
    /// Whether an operation has [prompted](super::causes) the action's message.
    pub(super) is_prompted: bool,
}

pub(super) struct Observer<'a> {
    world: &'a Arc<World>,
    pacer: Option<&'a Pacer>,
    causes: Causes,
    subscription: Subscription,
    /// The action that ended the last wait.
    received: Option<Action>,
    has_started: bool,
    /// The numbers of the calls that belong to earlier rounds.
    calls: BTreeSet<usize>,
    /// The operation that each busy client is running.
    running: BTreeMap<HostId, usize>,
    last_operation: usize,
    /// How many events each operation has had, by milestone, host and topic.
    counts: BTreeMap<(usize, Milestone, HostId, Topic), usize>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(context: &'a Context<'_>) -> Self {
        Self {
            world: &context.sim.world,
            pacer: context.pacer.as_deref(),
            causes: Causes::default(),
            subscription: context.sim.world.activity.lock().subscribe(),
            received: None,
            has_started: false,
            calls: BTreeSet::new(),
            running: BTreeMap::new(),
            last_operation: 0,
            counts: BTreeMap::new(),
        }
    }

    /// Waits until there may be something to [take](Self::take). Cancel safe.
    pub(super) async fn changed(&mut self) {
        let ended = OptionFuture::from(self.pacer.map(|pacer| pacer.ended.notified()));
        tokio::select! {
            biased;
            action = self.subscription.next(|action| Some(action.clone())) => self.received = Some(action),
            Some(()) = ended => {}
        }
    }

    /// Returns what the hosts have done since the last call, and the events that this amounts to.
    pub(super) fn take(&mut self) -> (Vec<Action>, Vec<Event>) {
        let actions: Vec<_> = self.received.take().into_iter().chain(self.subscription.drain()).collect();

        let mut kinds = Vec::new();
        if !self.has_started {
            self.has_started = true;
            kinds.push(EventKind::Start);
        }
        for action in &actions {
            self.add(action, &mut kinds);
        }
        if let Some(pacer) = self.pacer {
            kinds.extend(take(&mut *pacer.outcomes.borrow_mut()).into_iter().map(EventKind::Ended));
        }

        let events = kinds.into_iter().map(|kind| Event { cue: self.assign_cue(&kind), kind }).collect();
        (actions, events)
    }

    pub(super) fn record_start(&mut self, operation: &Operation) {
        self.running.insert(operation.client, operation.number);
        self.last_operation = operation.number;
    }

    fn add(&mut self, action: &Action, kinds: &mut Vec<EventKind>) {
        // Without a workload, operations are invisible, so a client is assumed to always have one.
        let has_operation = |host| match self.pacer {
            Some(_) => self.running.contains_key(&host),
            None => Host::new(self.world, host).is_client(),
        };
        let is_prompted = self.causes.record(action, self.world.now(), has_operation);

        let (Action::Sent(message) | Action::Received(message)) = action else { return };
        let Some((from, to)) = message.from.zip(message.to) else { return };
        let topic = derive_seed(0, message.topic()) as Topic;

        let (milestone, caller, server) = match (matches!(action, Action::Sent(_)), message.is_reply) {
            (true, false) => return self.add_request(message, from, topic, is_prompted, kinds),
            (false, false) => (Milestone::RequestReceived, from, to),
            (true, true) => (Milestone::ReplySent, to, from),
            (false, true) => (Milestone::ReplyReceived, to, from),
        };
        kinds.push(EventKind::Call(Call {
            milestone,
            caller,
            server,
            topic,
            action: action.clone(),
            is_prompted,
        }));
    }

    fn add_request(
        &mut self,
        request: &Arc<Message>,
        caller: HostId,
        topic: Topic,
        is_prompted: bool,
        kinds: &mut Vec<EventKind>,
    ) {
        let is_new_call = self.calls.insert(request.call);
        let round = kinds.iter_mut().find_map(|kind| match kind {
            EventKind::Round(round) if round.caller == caller && round.topic == topic => Some(round),
            _ => None,
        });

        match round {
            Some(round) => round.requests.push(request.clone()),
            None if is_new_call => {
                kinds.push(EventKind::Round(Round {
                    caller,
                    topic,
                    requests: vec![request.clone()],
                    is_prompted,
                }));
            }
            None => {}
        }
    }

    fn assign_cue(&mut self, kind: &EventKind) -> Cue {
        let (milestone, caller, host, topic) = match kind {
            EventKind::Start => return Cue::default(),
            EventKind::Ended(Outcome { operation, .. }) => {
                self.running.remove(&operation.client);
                return Cue { operation: operation.number, moment: Moment::End };
            }
            EventKind::Round(round) => (Milestone::RoundSent, round.caller, round.caller, round.topic),
            EventKind::Call(call) => (call.milestone, call.caller, call.server, call.topic),
        };

        let operation = self.running.get(&caller).copied().unwrap_or(self.last_operation);
        let count = self.counts.entry((operation, milestone, host, topic)).or_default();
        let skips = *count;
        *count += 1;
        Cue { operation, moment: Moment::Call { milestone, host, topic, skips } }
    }
}

impl Round {
    pub(super) fn recipients(&self) -> BTreeSet<HostId> {
        self.requests.iter().filter_map(|request| request.to).collect()
    }
}

//! Splits servers that call one another, so that one leader after another is interrupted halfway.
//!
//! A split begins with a server's round, and has two parts:
//!
//! 1. For a few round trips, the round's topic only reaches the *informed* servers, whoever sends it. They may
//!    vote, lock or decide, and the others do not notice.
//! 2. A minority is then *isolated*, starting with the informed servers, and the previous minority returns.
//!    The rest have to continue without knowing what the minority has done.
//!
//! It thus does not matter whether a protocol's phase is one quorum call, one message per follower, or a
//! broadcast from every server. A few splits follow one another, and then the service has to make progress.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use super::{Hosts, Policy, is_crash};
use crate::testing::sim::explore::observer::{Call, Round};
use crate::testing::sim::explore::plan::{Direction, Effect, Milestone, Topic};
use crate::testing::sim::nemesis::{FaultKind, Kind, part_of};
use crate::testing::sim::trace::HostId;

/// A topic's rounds get less likely to start a split until there have been this many since the last one.
/// Heartbeats thus count for little, and the first steps of a new leader for a lot.
const ROUTINE_ROUNDS: u32 = 4;
/// The weight of a repeated round while no write is running.
const IDLE_WEIGHT: f64 = 0.3;
/// The range for the duration of the first part, in multiples of the time that one step of a protocol takes.
const PHASE_STEPS: (u32, u32) = (2, 6);
/// A step takes as long as the longest latency, but at least as long as a typical sync.
const SHORTEST_STEP: Duration = Duration::from_millis(8);
/// The probability that a twin is informed. It can then help a single honest server to a decision.
const INFORMED_TWIN_SHARE: f64 = 0.6;
/// The probability that the first part's traffic is lost. Late delivery would complete the interrupted step.
const PHASE_LOSS: f64 = 0.7;
/// The same for an isolated server. It is lower, because a new connection costs as much as dozens of messages.
const ISOLATION_LOSS: f64 = 0.55;
/// The lowest probability that nobody is isolated. Some protocols only make progress with all servers.
const REUNION_SHARE: f64 = 0.05;
/// The probability that a split gives a server one of the user's custom faults.
const CUSTOM_SHARE: f64 = 0.15;
/// A custom fault cannot end early, so it must not outlast many splits.
const LONGEST_CUSTOM_FAULT: Duration = Duration::from_millis(1_500);

/// The most recent split.
#[derive(Default)]
pub(super) struct Split {
    topic: Topic,
    informed: Hosts,
    uninformed: Hosts,
    /// The servers whose links to the uninformed ones have been blocked.
    silenced: Hosts,
    is_lost: bool,
    /// When the first part ends.
    pub(super) settles: Duration,

    pub(super) isolated: Hosts,
    /// The faults that isolate those servers, and when they expire.
    faults: Vec<usize>,
    expires: Duration,
    /// How many rounds the other servers have sent since the first part.
    rounds: BTreeMap<Topic, u32>,
    /// The number of splits since the service last made progress.
    streak: u32,
}

impl Policy<'_> {
    /// Reacts to a round in a run that uses splits.
    pub(super) fn maybe_split(&mut self, round: &Round) {
        let recipients = &round.recipients() & &self.topology.peers;
        if !recipients.is_empty() && self.may_split(round.caller) && self.wants_split(round.topic) {
            let mut involved = &recipients - &self.split.isolated;
            involved.insert(round.caller);

            let coordinator =
                self.topology.coordinator.filter(|_| self.dice.chance(1.0 - self.rates.irregular_split));
            let target = self.dice.pick(&involved, 1, |host| Some(*host) == coordinator).pop_first();
            self.split_at(target.unwrap_or(round.caller), round.topic);
        }

        if round.topic == self.split.topic {
            self.silence(round.caller);
        }
    }

    /// Keeps an informed server from passing on what it has just heard.
    pub(super) fn contain(&mut self, call: &Call) {
        let is_news = call.milestone == Milestone::RequestReceived && call.topic == self.split.topic;
        if is_news && self.split.informed.contains(&call.server) {
            self.silence(call.server);
        }
    }

    /// Returns whether a message from `sender` may start a split.
    pub(super) fn may_split(&mut self, sender: HostId) -> bool {
        if self.now >= self.split.expires {
            self.split.isolated.clear();
        }

        self.now > self.split.settles
            && self.topology.peers.contains(&sender)
            && !self.split.isolated.contains(&sender)
            && self.split.streak < self.rates.max_splits
            && !self.is_stalled()
    }

    /// Allows new splits, aimed at other topics, after the service has made progress.
    pub(super) fn end_streak(&mut self) {
        self.split.streak = 0;
        self.split.rounds.clear();
        self.rates.forget_splits();
    }

    fn wants_split(&mut self, topic: Topic) -> bool {
        let rounds = self.split.rounds.entry(topic).or_default();
        *rounds += 1;
        let count = ROUTINE_ROUNDS.min(*rounds);

        // An interrupted election only leads to another one, so rare topics count for less.
        let is_idle = count > 1 && self.is_idle_traffic();
        let weight = if is_idle { IDLE_WEIGHT } else { 1.0 };
        let weight = weight / f64::from(count) / self.topology.rarity(topic);
        let rate = self.rates.split(topic, &mut self.dice);
        self.dice.chance(rate * weight)
    }

    /// Starts a split in which `target` is informed, and is the first choice for the minority.
    pub(super) fn split_at(&mut self, target: HostId, topic: Topic) {
        let step = self.context.sim.world.links.lock().longest_latency().max(SHORTEST_STEP);
        let phase = self.dice.time(step * PHASE_STEPS.0, step * PHASE_STEPS.1);
        let settles = self.now + phase;

        let mut informed = &self.topology.peers - &self.split.isolated;
        informed.retain(|host| {
            let is_twin = self.topology.twins.contains(host);
            *host == target
                || self.dice.chance(if is_twin { INFORMED_TWIN_SHARE } else { self.rates.informed })
        });

        // If the previous minority returns immediately, its old messages arrive in place of the replies.
        let delay = if self.dice.chance(self.rates.irregular_split) { Duration::ZERO } else { phase };
        self.decisions.end.extend(take(&mut self.split.faults).into_iter().map(|number| (number, delay)));

        self.split = Split {
            topic,
            isolated: self.draw_minority(target, &informed),
            uninformed: &self.topology.peers - &informed,
            informed,
            is_lost: self.dice.chance(PHASE_LOSS),
            settles,
            expires: settles + self.patience.min(self.context.permissions.longest()),
            streak: self.split.streak + 1,
            ..Split::default()
        };
        for host in self.split.isolated.clone() {
            self.isolate(host, phase);
        }

        self.follow_split(phase);
        self.damage_during(phase);
    }

    /// Blocks a server's links to the uninformed ones for the rest of the first part.
    fn silence(&mut self, host: HostId) {
        if self.now >= self.split.settles
            || !self.topology.peers.contains(&host)
            || !self.split.silenced.insert(host)
        {
            return;
        }

        // If the server is about to be isolated, that fault decides what becomes of its messages.
        let is_lost = self.split.is_lost && !self.split.isolated.contains(&host);
        let uninformed = self.blockable(host, &self.split.uninformed);
        if let Some(hold) = self.draw_hold(host, &uninformed, Direction::Outgoing, f64::from(is_lost)) {
            self.begin(Effect::Hold(hold), Duration::ZERO, self.split.settles.saturating_sub(self.now));
        }
    }

    /// Returns as many servers as the rest can do without. Twins are left to their own assignment.
    fn draw_minority(&mut self, target: HostId, informed: &Hosts) -> Hosts {
        if self.dice.chance(REUNION_SHARE.max(self.rates.irregular_split)) {
            return Hosts::new();
        }

        let honest = &self.topology.peers - &self.topology.twins;
        let mut minority = &honest & &[target].into();
        let count = self.topology.tolerated_failures().saturating_sub(minority.len());
        minority.extend(self.dice.pick(&(&honest - &minority), count, |host| informed.contains(host)));
        minority
    }

    fn isolate(&mut self, host: HostId, delay: Duration) {
        let mut rest = &(&self.topology.peers - &self.split.isolated) - &self.topology.twins;
        // A remaining link lets one server hear both sides.
        if rest.len() > 1 && self.dice.chance(self.rates.irregular_split) {
            rest = self.dice.pick(&rest, rest.len() - 1, |_| false);
        }
        // Usually, clients can still give the server writes, and get stale replies from it.
        if self.dice.chance(self.rates.irregular_split) {
            rest.extend(&self.topology.hosts - &self.topology.servers);
        }

        let rest = self.blockable(host, &rest);
        let stops = rest.is_empty() || self.dice.chance(self.rates.irregular_split);
        let effect = match self.draw_kind(host, |kind| stops && (is_crash(kind) || kind.is(FaultKind::Pause)))
        {
            Some(kind) => Some(Effect::Host { kind, host }),
            None => self.draw_hold(host, &rest, Direction::Both, ISOLATION_LOSS).map(Effect::Hold),
        };

        if let Some(effect) = effect {
            let number = self.begin(effect, delay, self.patience);
            self.split.faults.push(number);
        }
    }

    /// Restarts some servers, so that they forget whatever they have not stored, and injects custom faults.
    fn damage_during(&mut self, phase: Duration) {
        for host in self.topology.peers.clone() {
            if self.dice.chance(self.rates.restart)
                && let Some(kind) = self.draw_kind(host, is_crash)
            {
                let delay = if self.dice.0.bool() { phase } else { part_of(&mut self.dice.0, phase) };
                self.begin(Effect::Host { kind, host }, delay, Duration::ZERO);
            }

            if self.dice.chance(CUSTOM_SHARE) {
                let limit = self.dice.time(SHORTEST_STEP, LONGEST_CUSTOM_FAULT);
                self.hit(host, |kind| matches!(kind, Kind::Custom(..)), limit);
            }
        }
    }
}

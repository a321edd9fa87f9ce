//! The strategy that searches for bugs. It knows no protocol, only who calls whom, and when operations end.
//!
//! Random faults rarely decide which quorum hears what, and the next write usually repairs their damage. The
//! policy therefore combines these moves:
//!
//! | module | move | what it finds |
//! |---|---|---|
//! | [`rounds`] | lets a round reach a bare majority, too few servers or none, and later delivers or loses the rest | partial writes, stale requests, and quorums that do not intersect |
//! | [`traps`] | hits a server at one milestone of a call, or as it sends a message while it has unsynced data | promises that are not durable |
//! | [`support`] | cuts off a minority of the servers that an operation has relied on, and restarts the rest | acknowledged writes that a failover or a restart loses |
//! | [`splits`] | interrupts one leader after another; in some runs, it replaces the three moves above | bugs in elections and view changes |
//! | [`focus`] | hides a server that may differ from the others, and then exposes it to other clients | damage that the next write would repair |
//! | [`pacing`] | starts the operations, a few at a time | wrong results that overlapping operations would excuse |
//! | [`twins`] | chooses who hears which copy of a node | double votes, conflicting proposals, and a node that forgets its lock |
//!
//! In most runs, the moves ignore [`background`] traffic such as heartbeats.
//!
//! A stuck service shows no safety bugs, so only a few *setbacks* are allowed between two successful
//! operations. A setback is any fault other than a bare majority. Splits have a limit of their own.

mod background;
mod focus;
mod pacing;
mod rates;
mod release;
mod rounds;
mod splits;
mod support;
mod topology;
mod traps;
mod twins;

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use fastrand::Rng;

use self::background::Background;
use self::focus::Focus;
use self::pacing::Pacing;
use self::rates::Rates;
use self::release::OpenHold;
use self::splits::Split;
use self::topology::Topology;
use self::traps::Trap;
use self::twins::Scenario;
use super::observer::{Call, Event, EventKind, Round};
use super::pacer::Outcome;
use super::plan::{Cue, Effect, Fault, Milestone};
use super::{Context, Decisions, Next, Strategy};
use crate::testing::sim::host::Host;
use crate::testing::sim::nemesis::{FaultKind, Kind, duration_between, whole_ms};
use crate::testing::sim::trace::HostId;
use crate::testing::sim::world::derive_rng;

/// A run draws its patience from between this fraction of the maximum and the maximum. Most services fail
/// over quickly, and waiting for one that cannot wastes the run.
const PATIENCE_RANGE: u32 = 20;
/// The rates change after this many successes, so that a run also tests transitions between them.
const SUCCESSES_PER_EPOCH: usize = 15;
/// The probability that a successful read counts as progress. It proves less than a write does.
const READ_PROGRESS_SHARE: f64 = 0.3;
/// Without a workload, successes are invisible, so one is assumed at random intervals of at least this length.
const SHORTEST_ASSUMED_OPERATION: Duration = Duration::from_millis(50);
/// The probability that a node's clock is skewed in an epoch, if the nemesis skews clocks.
const SKEW_SHARE: f64 = 0.5;
/// The share of runs in which messages that arrive together are handled in any order.
const REORDER_SHARE: f64 = 0.5;
/// The share of runs that use splits, if the servers call one another to carry out operations.
const SPLIT_SHARE: f64 = 0.6;
/// Keeps a fault's limit within the range that a plan's text can express.
const LONGEST_FAULT: Duration = Duration::from_hours(24);

type Hosts = BTreeSet<HostId>;

pub(super) struct Policy<'a> {
    context: &'a Context<'a>,
    dice: Dice,
    rates: Rates,
    /// How long this run waits for the service to make progress despite a fault.
    patience: Duration,

    /// The event that the policy is reacting to, its time, and the decisions so far.
    cue: Cue,
    now: Duration,
    decisions: Decisions,
    last_fault: usize,

    successes: usize,
    last_success: Duration,
    /// The number of setbacks since the service last made progress.
    setbacks: u32,
    /// When to assume the next success, if there is no workload.
    next_assumed_success: Duration,

    topology: Topology,
    background: Background,
    holds: Vec<OpenHold>,
    /// The servers that the last bare majority left out.
    last_left_out: Hosts,
    traps: Vec<Trap>,
    focus: Focus,
    pacing: Pacing,
    scenario: Scenario,
    /// Whether this run uses [`splits`] if it can, instead of aiming at single calls.
    prefers_splits: bool,
    split: Split,
}

impl<'a> Policy<'a> {
    pub(super) fn new(context: &'a Context<'a>) -> Self {
        let world = &context.sim.world;
        let mut dice = Dice(derive_rng(world.reduction.run_seed(world.seed), "policy"));
        let now = world.now();

        Self {
            context,
            rates: Rates::draw(&mut dice),
            patience: dice.time(context.patience / PATIENCE_RANGE, context.patience),
            prefers_splits: dice.chance(SPLIT_SHARE),
            split: Split::default(),
            background: Background::draw(&mut dice),
            dice,
            cue: Cue::default(),
            now,
            decisions: Decisions::default(),
            last_fault: 0,
            successes: 0,
            last_success: now,
            setbacks: 0,
            next_assumed_success: now,
            topology: Topology::new(context.sim),
            holds: Vec::new(),
            last_left_out: Hosts::new(),
            traps: Vec::new(),
            focus: Focus::None,
            pacing: Pacing::new(now),
            scenario: Scenario::default(),
        }
    }

    fn on_start(&mut self) {
        let is_reorder = |kind: &Kind| kind.is(FaultKind::Reorder);
        if self.dice.chance(REORDER_SHARE) {
            // One such fault covers all the hosts that it may hit.
            let hosts = self.topology.hosts.clone();
            hosts.into_iter().find_map(|host| self.hit(host, is_reorder, LONGEST_FAULT));
        }
        self.skew_clocks();
    }

    fn on_round(&mut self, round: &Round) {
        if self.background.record_round(round, &self.topology.servers, self.successes, self.now) {
            return;
        }

        self.topology.record_round(round);
        self.crash_if_unsynced(round.caller, &round.recipients(), round.topic);
        if self.uses_splits() {
            self.maybe_split(round);
        } else {
            self.aim_at_round(round);
        }
    }

    fn on_call(&mut self, call: &Call) {
        self.pacing.record_call(call);
        if self.background.ignores(call) {
            return;
        }

        self.topology.record_call(call, self.now);
        if call.milestone == Milestone::ReplySent {
            self.crash_if_unsynced(call.server, &[call.caller].into(), call.topic);
        }
        self.contain(call);
        self.spring_trap(call);
        self.release_behind_rival(call);
    }

    fn on_end(&mut self, Outcome { operation, has_succeeded }: &Outcome) {
        let began = self.record_end(operation, *has_succeeded);
        self.release_abandoned(operation.client);
        if *has_succeeded {
            self.on_success(operation.is_write, began);
            self.maybe_remove_support(Some(operation), began);
        }
    }

    fn on_success(&mut self, is_write: bool, began: Duration) {
        self.successes += 1;
        self.last_success = self.now;

        let is_progress = is_write || self.dice.chance(READ_PROGRESS_SHARE);
        if is_progress {
            self.setbacks = 0;
        }
        if is_progress && began >= self.split.settles {
            self.end_streak();
        }
        self.advance_focus(is_progress);
        self.release_overtaken(is_write);

        if self.successes.is_multiple_of(SUCCESSES_PER_EPOCH) {
            self.rates = Rates::draw(&mut self.dice);
            self.skew_clocks();
        }
    }

    fn assume_success_if_due(&mut self) {
        if self.context.pacer.is_none() && self.now >= self.next_assumed_success {
            let began = self.last_success;
            self.next_assumed_success = self.now + self.dice.time(SHORTEST_ASSUMED_OPERATION, self.patience);
            self.on_success(true, self.now);
            self.maybe_remove_support(None, began);
        }
    }

    fn skew_clocks(&mut self) {
        for host in self.topology.servers.clone() {
            if self.dice.chance(SKEW_SHARE) {
                self.hit(host, |kind| matches!(kind, Kind::Skew(_)), self.patience);
            }
        }
    }

    fn uses_splits(&self) -> bool {
        self.prefers_splits && !self.topology.peers.is_empty() && !self.background.ignores_peers()
    }

    /// Returns whether there is room for another setback.
    fn may_set_back(&self) -> bool {
        let is_occupied = self.focus.is_exposing() || self.focus.writer().is_some();
        self.setbacks < self.rates.max_setbacks && !is_occupied && !self.is_resting()
    }

    /// Returns whether no new faults should begin for now.
    fn is_resting(&self) -> bool {
        self.is_stalled() || self.scenario.is_undisturbed
    }

    /// Returns whether the service has made no progress for too long.
    fn is_stalled(&self) -> bool {
        self.now > self.last_success + self.patience
    }

    /// Injects one of the matching kinds of fault. Returns its number, or `None` if none may hit this host.
    fn hit(&mut self, host: HostId, matches: impl Fn(&Kind) -> bool, limit: Duration) -> Option<usize> {
        let kind = self.draw_kind(host, matches)?;
        Some(self.begin(Effect::Host { kind, host }, Duration::ZERO, limit))
    }

    fn draw_kind(&mut self, host: HostId, matches: impl Fn(&Kind) -> bool) -> Option<usize> {
        let kinds = self.context.permissions.kinds_for(host).filter(|(_, kind)| matches(kind));
        self.dice.0.choice(kinds.map(|(index, _)| index).collect::<Vec<_>>())
    }

    /// Begins a fault `delay` after the current event, and returns its number.
    fn begin(&mut self, effect: Effect, delay: Duration, limit: Duration) -> usize {
        self.last_fault += 1;
        let number = self.last_fault;
        let limit = whole_ms(limit.min(LONGEST_FAULT));

        let cue = self.cue;
        let fault = Fault {
            number,
            effect,
            cue,
            delay,
            limit,
            end: None,
            end_delay: Duration::ZERO,
            ends_before: None,
        };
        self.decisions.begin.push(fault);
        number
    }

    fn host(&self, id: HostId) -> Host {
        Host::new(&self.context.sim.world, id)
    }
}

impl Strategy for Policy<'_> {
    fn react(&mut self, event: &Event) -> Decisions {
        self.cue = event.cue;
        self.now = self.context.sim.world.now();
        self.holds.retain(|hold| hold.expires > self.now);

        match &event.kind {
            EventKind::Start => self.on_start(),
            EventKind::Ended(outcome) => self.on_end(outcome),
            EventKind::Round(round) => self.on_round(round),
            EventKind::Call(call) => self.on_call(call),
        }

        self.assume_success_if_due();
        self.change_scenario_if_due();
        take(&mut self.decisions)
    }

    fn next_step(&mut self, now: Duration) -> Next {
        self.now = now;
        self.holds.retain(|hold| hold.expires > now);
        self.pace()
    }
}

fn is_crash(kind: &Kind) -> bool {
    kind.is(FaultKind::Crash) || kind.is(FaultKind::PowerLoss)
}

/// The policy's random choices.
struct Dice(Rng);

impl Dice {
    fn chance(&mut self, probability: f64) -> bool {
        self.0.f64() < probability
    }

    fn one_of<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.0.usize(..N)]
    }

    /// Draws at least one whole millisecond, with every order of magnitude between the bounds equally likely.
    fn time(&mut self, shortest: Duration, longest: Duration) -> Duration {
        whole_ms(duration_between(&mut self.0, shortest, longest)).max(Duration::from_millis(1))
    }

    /// Picks up to `count` hosts, starting with the preferred ones.
    fn pick(&mut self, hosts: &Hosts, count: usize, is_preferred: impl Fn(&HostId) -> bool) -> Hosts {
        let mut hosts: Vec<_> = hosts.iter().copied().collect();
        self.0.shuffle(&mut hosts);
        hosts.sort_by_key(|host| !is_preferred(host));
        hosts.into_iter().take(count).collect()
    }
}

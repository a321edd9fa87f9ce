//! Chooses who hears each round: a bare majority, too few servers, or none.

use std::time::Duration;

use super::release::{OpenHold, Until};
use super::topology::Topology;
use super::{Hosts, Policy, is_crash};
use crate::testing::sim::explore::observer::Round;
use crate::testing::sim::explore::plan::{Direction, Effect};
use crate::testing::sim::nemesis::weighted;
use crate::testing::sim::trace::HostId;

/// The range for the duration of a hold that waits for no event. It starts at a few round trips.
const SHORTEST_HOLD: Duration = Duration::from_millis(40);
const LONGEST_HOLD: Duration = Duration::from_secs(2);
/// The range for the time after which a stranded caller crashes. By then, its round has arrived.
const EARLIEST_CRASH: Duration = Duration::from_millis(12);
const LATEST_CRASH: Duration = Duration::from_millis(50);
/// The weight of a round that is probably harmless: a heartbeat, or the first round of a client's operation,
/// which usually only reads.
const ROUTINE_WEIGHT: f64 = 0.3;
/// Even a rare topic must often get through, or the service could never finish an election.
const MAX_SETBACK_SHARE: f64 = 0.6;
/// The probability of a trap for a round that competes with a held request. A server that forgets its promise
/// to the one may then accept the other.
const RIVAL_TRAP_SHARE: f64 = 0.5;
/// At most this many callers are stranded at a time.
const MAX_STRANDED: usize = 2;
/// The probability that a stranded round reaches no server at all.
const UNHEARD_SHARE: f64 = 0.25;
/// The probability that the servers that heard a stranded round become suspects.
const SUSPECTED_SHARE: f64 = 0.7;
/// The probability that the first operation to see a partial write is stranded on the same servers.
const WRITE_BACK_SHARE: f64 = 0.3;
/// The probability that no other operation starts while a client waits in vain. One would overwrite its value.
const ALONE_SHARE: f64 = 0.75;
/// After this many failed operations in a row, the protocol probably needs more than a bare majority.
const MAX_FAILURES: u32 = 3;
/// The probability of loss where late delivery would repair the difference that the policy is after.
const HIGH_LOSS: f64 = 0.9;

impl Policy<'_> {
    pub(super) fn aim_at_round(&mut self, round: &Round) {
        let caller = round.caller;
        let is_first = self.pacing.record_round(caller);
        if !self.topology.hosts.contains(&caller) || self.is_stranded(caller) || self.is_resting() {
            return;
        }

        let peers = self.topology.audience(round);
        let is_client = !self.topology.servers.contains(&caller);
        let is_routine = if is_client { is_first && !peers.is_empty() } else { self.is_idle_traffic() };
        let weight = self.topology.rarity(round.topic)
            * self.rates.emphasis(round.topic, &mut self.dice)
            * if is_routine { ROUTINE_WEIGHT } else { 1.0 };

        let rate = if peers.is_empty() { self.rates.stranded_call } else { self.rates.stranded_round };
        let share = if !is_first && !peers.is_empty() && self.focus.has_fresh_suspects() {
            WRITE_BACK_SHARE
        } else if self.may_strand() {
            (rate * weight).min(MAX_SETBACK_SHARE)
        } else {
            0.0
        };

        if self.dice.chance(share) {
            self.strand(round, &peers, is_first);
        } else if self.wants_new_majority(caller, is_client, is_first, weight) {
            self.leave_out_minority(caller, &peers);
        }

        let is_rival =
            |open: &OpenHold| open.hold.host != caller && matches!(open.until, Until::Rival { .. });
        let share = if self.holds.iter().any(is_rival) { RIVAL_TRAP_SHARE } else { self.rates.trap * weight };
        if self.may_set_back() && !self.is_stranded(caller) && self.dice.chance(share.min(MAX_SETBACK_SHARE))
        {
            self.set_trap(round);
        }
    }

    /// Returns whether a server's rounds are unlikely to be part of a write.
    pub(super) fn is_idle_traffic(&self) -> bool {
        self.context.pacer.is_some() && !self.pacing.has_write()
    }

    fn may_strand(&self) -> bool {
        let stranded = self.topology.hosts.iter().filter(|host| self.is_stranded(**host)).count();
        self.may_set_back() && stranded < MAX_STRANDED
    }

    fn wants_new_majority(&mut self, caller: HostId, is_client: bool, is_first: bool, weight: f64) -> bool {
        let has_majority = self.holds.iter().any(|open| open.hold.host == caller);
        if self.pacing.failures(true).max(self.pacing.failures(false)) >= MAX_FAILURES
            || (!self.rates.has_bare_majorities && !self.focus.is_set())
        {
            false
        } else if !has_majority || self.focus.is_hiding() {
            true
        } else if self.focus.is_exposing() {
            is_first
        } else {
            // A server sends many more rounds than a client. Redraw its majority less often, so that the same
            // peers miss several rounds in a row.
            self.dice.chance(self.rates.new_majority * if is_client { 1.0 } else { weight / 2.0 })
        }
    }

    /// Lets the caller reach only a bare majority from now on.
    pub(super) fn leave_out_minority(&mut self, caller: HostId, peers: &Hosts) {
        if peers.is_empty() {
            return;
        }

        let is_own = |open: &OpenHold| open.hold.host == caller;
        let is_available = |peer: &HostId| {
            let mut links = self.holds.iter().filter(|open| !is_own(open)).flat_map(|open| open.hold.links());
            self.host(*peer).is_up() && !links.any(|link| link == (caller, *peer) || link == (*peer, caller))
        };
        let available: Hosts = peers.iter().copied().filter(is_available).collect();
        let count =
            Topology::minority(&self.host(caller), peers).saturating_sub(peers.len() - available.len());

        let preferred = self.preferred_minority(peers);
        let left_out =
            self.dice.pick(&self.blockable(caller, &available), count, |peer| preferred.contains(peer));
        self.last_left_out.clone_from(&left_out);

        let directions = [(15, Direction::Outgoing), (4, Direction::Both), (1, Direction::Incoming)];
        let (direction, loss) = if self.focus.is_hiding() {
            (Direction::Outgoing, HIGH_LOSS)
        } else {
            (*weighted(&mut self.dice.0, &directions), self.rates.loss)
        };
        let hold = self.draw_hold(caller, &left_out, direction, loss);

        if !self.holds.iter().any(|open| Some(&open.hold) == hold.as_ref()) {
            self.release(is_own);
            let limit = self.dice.time(SHORTEST_HOLD, LONGEST_HOLD);
            self.open(hold, Until::NextMajority, limit);
        }
    }

    /// Lets the round reach too few servers.
    fn strand(&mut self, round: &Round, peers: &Hosts, is_first: bool) {
        let caller = round.caller;
        let is_client = !self.topology.servers.contains(&caller);
        let peers = if peers.is_empty() { round.recipients() } else { peers.clone() };

        let is_unheard = self.dice.chance(UNHEARD_SHARE);
        let count = if is_unheard { peers.len() } else { Topology::minority(&self.host(caller), &peers) + 1 };
        let suspects = self.focus.take_fresh_suspects();
        let blocked = self.dice.pick(&self.blockable(caller, &peers), count, |peer| !suspects.contains(peer));
        if blocked.is_empty() {
            return;
        }

        // The other servers must be able to take over from a stranded one.
        let servers = self.topology.servers.clone();
        self.release(|open| open.hold.host == caller || (!is_client && servers.contains(&open.hold.host)));
        self.setbacks += 1;

        let [outgoing, both, incoming] = match (is_client, peers.len()) {
            (true, 1) => [1, 0, 1],
            (true, _) => [16, 1, 3],
            (false, _) => [7, 10, 3],
        };
        let directions =
            [(outgoing, Direction::Outgoing), (both, Direction::Both), (incoming, Direction::Incoming)];
        let direction = *weighted(&mut self.dice.0, &directions);
        let until = self.draw_end(caller, is_first && peers.len() > 1);
        self.hold_until(until, caller, &blocked, direction);

        let heard = &peers - &blocked;
        let has_given_up = matches!(until, Until::Abandoned { is_alone: true } | Until::Crash);
        if !heard.is_empty() && suspects.is_empty() && self.dice.chance(SUSPECTED_SHARE) {
            self.suspect(heard, (is_client && has_given_up).then_some(caller));
        }
    }

    fn draw_end(&mut self, caller: HostId, is_first: bool) -> Until {
        let may_abandon = self.pacing.is_writing(caller) && !is_first;
        let may_crash = self.context.permissions.kinds_for(caller).any(|(_, kind)| is_crash(kind));
        let ends = [
            (9, self.draw_overtaken()),
            (5, Until::Rival { left: self.dice.one_of([1, 2, 3, 4]) }),
            (if may_crash { 5 } else { 0 }, Until::Crash),
            (if may_abandon { 7 } else { 0 }, Until::Abandoned { is_alone: self.dice.chance(ALONE_SHARE) }),
            (2, Until::Expiry),
        ];
        *weighted(&mut self.dice.0, &ends)
    }

    pub(super) fn draw_overtaken(&mut self) -> Until {
        Until::Overtaken { left: self.dice.one_of([1, 1, 2, 3]), needs_writes: self.dice.0.bool() }
    }

    fn hold_until(&mut self, until: Until, caller: HostId, blocked: &Hosts, direction: Direction) {
        let (loss, limit) = match until {
            Until::Overtaken { .. } => (self.rates.loss, self.patience),
            Until::Abandoned { .. } => (HIGH_LOSS, self.context.patience),
            Until::NextMajority | Until::Expiry => {
                (self.rates.loss, self.dice.time(SHORTEST_HOLD, LONGEST_HOLD))
            }
            Until::Crash => {
                let delay = self.dice.time(EARLIEST_CRASH, LATEST_CRASH);
                if let Some(kind) = self.draw_kind(caller, is_crash) {
                    self.begin(Effect::Host { kind, host: caller }, delay, Duration::ZERO);
                }
                (HIGH_LOSS, delay)
            }
            Until::Rival { .. } => {
                // Each link is released separately, when the rival reaches its server.
                for peer in blocked {
                    let hold = self.draw_hold(caller, &[*peer].into(), direction, 0.0);
                    self.open(hold, until, self.patience);
                }
                return;
            }
        };

        let hold = self.draw_hold(caller, blocked, direction, loss);
        self.open(hold, until, limit);
    }
}

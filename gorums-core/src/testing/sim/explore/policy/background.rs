//! Keeps heartbeats and other periodic traffic from drawing the faults away from the operations.
//!
//! A round is *background traffic* if no operation has [prompted](crate::testing::sim::explore::causes) it, and
//! its caller sends it at a steady interval. Elections are not steady, and neither are a new leader's first
//! heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Dice, Hosts};
use crate::testing::sim::activity::Action;
use crate::testing::sim::explore::observer::{Call, Round};
use crate::testing::sim::explore::plan::Topic;
use crate::testing::sim::trace::HostId;

/// The share of runs that treat background traffic like any other, because it may renew leases or repair data.
const AIMED_SHARE: f64 = 0.15;
/// Two intervals are steady if they differ by at most this factor, which allows for jitter.
const MAX_JITTER: u32 = 2;
/// Operations must prompt at least one round per this many successes. Otherwise, the servers probably replicate
/// on a timer, and the periodic rounds are the ones that matter. Reads may need no round.
const SUCCESSES_PER_ROUND: usize = 3;
/// The clients replicate the data themselves if they send this many rounds for each one between servers. A few
/// heartbeats seem prompted, because they coincide with an operation.
const CLIENT_ROUNDS_PER_PEER_ROUND: usize = 4;

pub(super) struct Background {
    /// Whether this run aims faults at background traffic.
    is_aimed_at: bool,
    /// The timing of unprompted requests, by caller, recipient and topic.
    beats: BTreeMap<(HostId, HostId, Topic), Beat>,
    /// The numbers of the calls in the ignored rounds.
    ignored_calls: BTreeSet<usize>,
    /// The number of prompted rounds from a client to several servers, and from one server to others.
    client_rounds: usize,
    peer_rounds: usize,
}

struct Beat {
    last: Duration,
    /// The time between the last two requests, or zero if there has only been one.
    interval: Duration,
}

impl Background {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        Self {
            is_aimed_at: dice.chance(AIMED_SHARE),
            beats: BTreeMap::new(),
            ignored_calls: BTreeSet::new(),
            client_rounds: 0,
            peer_rounds: 0,
        }
    }

    /// Records a round, and returns whether the policy should ignore it.
    pub(super) fn record_round(
        &mut self,
        round: &Round,
        servers: &Hosts,
        successes: usize,
        now: Duration,
    ) -> bool {
        if round.is_prompted {
            self.count(round, servers);
            return false;
        }

        let is_steady = self.record_beat(round, now);
        let has_other_targets = (self.client_rounds + self.peer_rounds) * SUCCESSES_PER_ROUND >= successes;
        let is_ignored = is_steady && has_other_targets && !self.is_aimed_at;
        if is_ignored {
            self.ignored_calls.extend(round.requests.iter().map(|request| request.call));
        }
        is_ignored
    }

    /// Returns whether the call belongs to an ignored round.
    pub(super) fn ignores(&self, call: &Call) -> bool {
        let (Action::Sent(message) | Action::Received(message)) = &call.action else { return false };
        self.ignored_calls.contains(&message.call)
    }

    /// Returns whether the policy should ignore that servers call one another, because operations do not
    /// depend on it.
    pub(super) fn ignores_peers(&self) -> bool {
        !self.is_aimed_at && self.client_rounds > self.peer_rounds * CLIENT_ROUNDS_PER_PEER_ROUND
    }

    fn count(&mut self, round: &Round, servers: &Hosts) {
        let recipients = round.recipients().intersection(servers).count();
        if servers.contains(&round.caller) {
            self.peer_rounds += usize::from(recipients > 0);
        } else {
            self.client_rounds += usize::from(recipients > 1);
        }
    }

    /// Returns whether the round continues a steady series of requests to any of its recipients.
    fn record_beat(&mut self, round: &Round, now: Duration) -> bool {
        let mut is_steady = false;
        for recipient in round.recipients() {
            let first = Beat { last: now, interval: Duration::ZERO };
            let beat = self.beats.entry((round.caller, recipient, round.topic)).or_insert(first);

            let interval = now.saturating_sub(beat.last);
            let steady = beat.interval / MAX_JITTER..=beat.interval * MAX_JITTER;
            is_steady |= !interval.is_zero() && steady.contains(&interval);
            *beat = Beat { last: now, interval };
        }
        is_steady
    }
}

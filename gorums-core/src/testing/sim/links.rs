//! The links between hosts: name resolution, and the network faults currently in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use fastrand::Rng;

use super::trace::HostId;
use super::world::derive_seed;
use crate::testing::{Direction, Faults, Traffic};

/// Who started a link disturbance, and is therefore responsible for ending it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    Script,
    /// The nemesis fault with this number.
    Fault(usize),
}

/// What a fault does to one direction of a link.
#[derive(Clone, Copy)]
pub(super) enum Disturbance {
    Traffic(Traffic),
    /// Delays some writes by up to this duration.
    Jitter(Duration),
}

impl From<Traffic> for Disturbance {
    fn from(traffic: Traffic) -> Self {
        Self::Traffic(traffic)
    }
}

pub(super) struct Links {
    latency: RangeInclusive<Duration>,
    seed: u64,
    /// The link for each pair of hosts, keyed with the lower id first. [`Direction::ToServer`] points towards
    /// the higher id.
    faults: BTreeMap<(HostId, HostId), Faults>,
    /// The active disturbances, keyed by sender and receiver. Overlapping disturbances are
    /// [combined](combine).
    disturbances: BTreeMap<(HostId, HostId), Vec<(Cause, Disturbance)>>,
    names: BTreeMap<String, HostId>,
    twins: Vec<Twins>,
}

/// The two copies of a node.
struct Twins {
    copies: [HostId; 2],
    /// Maps each other host to the one copy that it can talk to.
    chosen: BTreeMap<HostId, HostId>,
    /// The choices that an exploration has overridden for a while, by host.
    assigned: BTreeMap<HostId, Assignment>,
}

#[derive(Clone, Copy)]
struct Assignment {
    copy: HostId,
    /// Whether the other copy can connect to the host, too.
    hears_both: bool,
    /// The number of the fault that made the assignment.
    fault: usize,
}

impl Links {
    pub(super) fn new(latency: RangeInclusive<Duration>, seed: u64) -> Self {
        Self {
            latency,
            seed,
            faults: BTreeMap::new(),
            disturbances: BTreeMap::new(),
            names: BTreeMap::new(),
            twins: Vec::new(),
        }
    }

    /// Returns the link between two hosts, oriented so that [`Direction::ToServer`] points from `from` to
    /// `to`.
    pub(super) fn between(&mut self, from: HostId, to: HostId) -> Faults {
        let ends = (from.min(to), from.max(to));
        let seed = self.seed_for(ends);
        let faults = self.faults.entry(ends).or_insert_with(|| Faults::with_latency(&self.latency, seed));
        if from <= to { faults.clone() } else { faults.reversed() }
    }

    /// Returns whether the two hosts currently have a connection.
    pub(super) fn are_connected(&self, one: HostId, other: HostId) -> bool {
        self.faults.get(&(one.min(other), one.max(other))).is_some_and(|faults| faults.connections() > 0)
    }

    /// Returns the sender and receiver of every link that blocks all traffic, ignoring the faults whose
    /// numbers are in `ignored`.
    pub(super) fn blocked(&self, ignored: &Range<usize>) -> BTreeSet<(HostId, HostId)> {
        let blocks = |(cause, how): &(Cause, Disturbance)| {
            matches!(how, Disturbance::Traffic(Traffic::Drop | Traffic::Hold | Traffic::StopReading))
                && !matches!(cause, Cause::Fault(number) if ignored.contains(number))
        };
        let blocked = self.disturbances.iter().filter(|(_, all)| all.iter().any(blocks));
        blocked.map(|(ends, _)| *ends).collect()
    }

    /// Breaks all of a host's connections.
    pub(super) fn reset(&self, host: HostId) {
        let own = self.faults.iter().filter(|((low, high), _)| *low == host || *high == host);
        own.for_each(|(_, faults)| faults.reset());
    }

    /// Disturbs the traffic from one host to another, replacing any earlier disturbance with the same cause.
    pub(super) fn disturb(&mut self, from: HostId, to: HostId, how: impl Into<Disturbance>, cause: Cause) {
        let disturbances = self.disturbances.entry((from, to)).or_default();
        disturbances.retain(|(other, _)| *other != cause);
        disturbances.push((cause, how.into()));
        self.apply(from, to);
    }

    /// Ends all disturbances with this cause.
    pub(super) fn heal(&mut self, cause: Cause) {
        let affected =
            self.disturbances.iter().filter(|(_, all)| all.iter().any(|(other, _)| *other == cause));
        for (from, to) in affected.map(|(ends, _)| *ends).collect::<Vec<_>>() {
            self.heal_one(from, to, cause);
        }
    }

    /// Ends the disturbance with this cause in one direction of one link.
    pub(super) fn heal_one(&mut self, from: HostId, to: HostId, cause: Cause) {
        self.disturbances.entry((from, to)).or_default().retain(|(other, _)| *other != cause);
        self.apply(from, to);
    }

    /// Returns how long a disturbance that ends now will still keep bytes from arriving. A delay cannot take
    /// back the delivery times that it has assigned, whereas other disturbances release their bytes at once.
    pub(super) fn aftermath(&mut self, from: HostId, to: HostId, how: Disturbance) -> Duration {
        match how {
            Disturbance::Traffic(Traffic::Delay(_)) | Disturbance::Jitter(_) => {
                self.between(from, to).time_to_drain()
            }
            Disturbance::Traffic(_) => Duration::ZERO,
        }
    }

    fn apply(&mut self, from: HostId, to: HostId) {
        let mut worst = Traffic::Forward;
        let mut jitter = Duration::ZERO;
        for (_, disturbance) in &self.disturbances[&(from, to)] {
            match *disturbance {
                Disturbance::Traffic(traffic) => worst = combine(worst, traffic),
                Disturbance::Jitter(longest) => jitter = jitter.max(longest),
            }
        }

        let link = self.between(from, to);
        link.set(Direction::ToServer, worst);
        link.set_jitter(jitter);
    }

    /// Routes new connections for `name` to `host`.
    pub(super) fn set_name(&mut self, name: &str, host: HostId) {
        self.names.insert(name.to_owned(), host);
    }

    pub(super) fn add_twins(&mut self, copies: [HostId; 2]) {
        self.twins.push(Twins { copies, chosen: BTreeMap::new(), assigned: BTreeMap::new() });
    }

    pub(super) fn twins(&self) -> Vec<[HostId; 2]> {
        self.twins.iter().map(|twins| twins.copies).collect()
    }

    /// Returns the other copy, if `host` is either copy of a node that has twins.
    pub(super) fn twin_of(&self, host: HostId) -> Option<HostId> {
        let Twins { copies, .. } = self.twins.iter().find(|twins| twins.copies.contains(&host))?;
        Some(copies[usize::from(host == copies[0])])
    }

    /// Resolves `name` to the host that `caller` reaches. Returns `None` if the name is unknown, or if
    /// `caller` has a twin and the named host talks to that twin instead.
    pub(super) fn resolve(&mut self, caller: HostId, name: &str) -> Option<HostId> {
        let target = self.copy_for(caller, *self.names.get(name)?);
        self.hears(target, caller).then_some(target)
    }

    /// Returns whether `caller` may connect to `host`. It always may, unless it has a twin.
    fn hears(&mut self, host: HostId, caller: HostId) -> bool {
        let twins = self.twins.iter().find(|twins| twins.copies.contains(&caller));
        let hears_both = twins.and_then(|twins| twins.assigned.get(&host)).is_some_and(|own| own.hears_both);
        hears_both || self.copy_for(host, caller) == caller
    }

    /// Returns the copy of `host` that `peer` talks to. This is `host` itself, unless it has a twin.
    pub(super) fn copy_for(&mut self, peer: HostId, host: HostId) -> HostId {
        let mut rng = Rng::with_seed(self.seed_for((peer, peer)));
        let Some(twins) = self.twins.iter_mut().find(|twins| twins.copies.contains(&host)) else {
            return host;
        };
        if twins.copies.contains(&peer) {
            return peer;
        }
        if let Some(assignment) = twins.assigned.get(&peer) {
            return assignment.copy;
        }

        // The first two peers get different copies, so that each copy has at least one peer.
        let drawn = match twins.chosen.first_key_value() {
            Some((_, first)) if twins.chosen.len() == 1 => usize::from(*first == twins.copies[0]),
            _ => rng.usize(0..2),
        };
        *twins.chosen.entry(peer).or_insert(twins.copies[drawn])
    }

    /// Makes `peer` talk to this copy of a node from now on, and breaks its connections to the other copy.
    /// Returns `false` if `copy` has no twin.
    pub(super) fn choose_copy(&mut self, peer: HostId, copy: HostId) -> bool {
        let Some(twins) = self.twins.iter_mut().find(|twins| twins.copies.contains(&copy)) else {
            return false;
        };

        twins.chosen.insert(peer, copy);
        let other = twins.copies[usize::from(copy == twins.copies[0])];
        self.between(peer, other).reset();
        true
    }

    /// Makes `peer` talk to this copy of a node until the fault [ends](Self::unassign_copies), or another one
    /// takes over.
    pub(super) fn assign_copy(&mut self, peer: HostId, copy: HostId, hears_both: bool, fault: usize) {
        self.reassign(peer, copy, Some(Assignment { copy, hears_both, fault }));
    }

    pub(super) fn unassign_copies(&mut self, fault: usize) {
        let assigned = self.twins.iter().flat_map(|twins| twins.assigned.clone());
        let ending: Vec<_> = assigned.filter(|(_, assignment)| assignment.fault == fault).collect();
        for (peer, assignment) in ending {
            self.reassign(peer, assignment.copy, None);
        }
    }

    /// Changes the assignment of `peer` for the node with this copy, and breaks the connections that it no
    /// longer allows.
    fn reassign(&mut self, peer: HostId, copy: HostId, assignment: Option<Assignment>) {
        let before = self.copy_for(peer, copy);
        let Some(twins) = self.twins.iter_mut().find(|twins| twins.copies.contains(&copy)) else { return };
        let copies = twins.copies;
        match assignment {
            Some(assignment) => twins.assigned.insert(peer, assignment),
            None => twins.assigned.remove(&peer),
        };

        let after = self.copy_for(peer, copy);
        for other in copies.into_iter().filter(|other| *other != after) {
            if other == before || !self.hears(peer, other) {
                self.between(peer, other).reset();
            }
        }
    }

    pub(super) fn longest_latency(&self) -> Duration {
        *self.latency.end()
    }

    /// Restarts the random latencies of all links from `seed`.
    pub(super) fn reseed(&mut self, seed: u64) {
        for ((first, second), faults) in &self.faults {
            faults.reseed(derive_seed(seed, (first, second)));
        }
    }

    fn seed_for(&self, (first, second): (HostId, HostId)) -> u64 {
        Rng::with_seed(self.seed ^ ((first.0 as u64) << 32) ^ second.0 as u64).u64(..)
    }
}

/// Combines two simultaneous disturbances. One that blocks traffic takes precedence; otherwise, the longer
/// delay and the lower rate both apply.
fn combine(one: Traffic, other: Traffic) -> Traffic {
    let delay_and_rate = |traffic| match traffic {
        Traffic::Delay(delay) => (delay, u64::MAX),
        Traffic::Limit(bytes_per_second) => (Duration::ZERO, 8 * u64::from(bytes_per_second)),
        Traffic::Link { delay, bits_per_second } => (delay, bits_per_second),
        Traffic::Forward | Traffic::Hold | Traffic::Drop | Traffic::StopReading => (Duration::ZERO, u64::MAX),
    };

    match (one, other) {
        (Traffic::Forward, only) | (only, Traffic::Forward) => only,
        (Traffic::Drop, _) | (_, Traffic::Drop) => Traffic::Drop,
        (stop @ (Traffic::Hold | Traffic::StopReading), _)
        | (_, stop @ (Traffic::Hold | Traffic::StopReading)) => stop,
        (Traffic::Delay(one), Traffic::Delay(other)) => Traffic::Delay(one.max(other)),
        _ => {
            let (one_delay, one_rate) = delay_and_rate(one);
            let (other_delay, other_rate) = delay_and_rate(other);
            Traffic::Link { delay: one_delay.max(other_delay), bits_per_second: one_rate.min(other_rate) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_disturbances_combine_to_worst_case() {
        let short = Duration::from_millis(5);
        let long = Duration::from_secs(1);

        // The longer delay and the lower rate both apply.
        let both = combine(Traffic::Delay(long), Traffic::Link { delay: short, bits_per_second: 9_000 });
        assert_eq!(both, Traffic::Link { delay: long, bits_per_second: 9_000 });
        assert_eq!(
            combine(both, Traffic::Limit(1_000)),
            Traffic::Link { delay: long, bits_per_second: 8_000 }
        );
        assert_eq!(combine(Traffic::Delay(long), Traffic::Delay(short)), Traffic::Delay(long));

        // Blocking traffic overrides slowing it, and dropping overrides holding.
        assert_eq!(combine(Traffic::Hold, both), Traffic::Hold);
        assert_eq!(combine(Traffic::Hold, Traffic::Drop), Traffic::Drop);
    }
}

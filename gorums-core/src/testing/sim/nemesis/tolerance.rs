//! The failures that a workload claims to tolerate: how many hosts of each tier, and whether a client may
//! restart.

use std::collections::BTreeMap;
use std::fmt;

use super::Nemesis;
use crate::id::NodeId;
use crate::testing::sim::host::Host;
use crate::testing::sim::script::{Sim, names};

/// The tier of all nodes that belong to no other tier.
const DEFAULT_TIER: Tier = 0;

/// The index of a *tier*: a group of hosts with its own limit on failures.
pub(super) type Tier = usize;

pub(in crate::testing::sim) struct Tolerance {
    /// How many hosts may fail, by tier.
    limits: Vec<usize>,
    /// The members of all tiers except the default one.
    members: BTreeMap<ServerId, Tier>,
    pub(in crate::testing::sim) restarts_client: bool,
}

/// Identifies a server for the purpose of counting failures. Twins share an id, so they count as one failure.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::testing::sim) enum ServerId {
    Node(NodeId),
    Host(String),
}

impl Tolerance {
    /// Tolerates no failures.
    pub(in crate::testing::sim) fn new() -> Self {
        Self { limits: vec![0], members: BTreeMap::new(), restarts_client: false }
    }

    pub(in crate::testing::sim) fn set_default_limit(&mut self, limit: usize) {
        self.limits[DEFAULT_TIER] = limit;
    }

    #[track_caller]
    pub(in crate::testing::sim) fn add_tier(&mut self, limit: usize, hosts: &[&Host]) {
        assert!(
            !hosts.is_empty(),
            "the tier is empty: pass at least one host to `Workload::tolerates_among`"
        );

        let tier = self.limits.len();
        self.limits.push(limit);

        for host in hosts {
            assert!(
                !host.is_client(),
                "{host} is a client: pass only servers to `Workload::tolerates_among`"
            );
            let assigned = *self.members.entry(ServerId::of(host)).or_insert(tier);
            assert!(
                assigned == tier,
                "{host} is in two tiers: pass it to `Workload::tolerates_among` only once"
            );
        }
    }

    /// Panics if the settings cannot be satisfied, or if one of them would have no effect.
    pub(in crate::testing::sim) fn assert_testable(&self, sim: &Sim, nemesis: &Nemesis) {
        let tolerated = self.limits[DEFAULT_TIER];
        let nodes = sim.hosts_where(|host| !host.is_twin() && self.tier_of(host) == Some(DEFAULT_TIER)).len();
        let scope = if self.members.is_empty() { "" } else { " that are in no other tier" };
        assert!(
            tolerated == 0 || tolerated < nodes,
            "no service can tolerate {tolerated} failed nodes out of {nodes}{scope}: pass a smaller number \
             to `Workload::tolerates`, or add nodes with `Sim::node`"
        );

        assert!(
            self.allows_outages() || !self.restarts_client,
            "`Workload::tolerates_client_restarts` needs an outage to test: also call `tolerates` or \
             `tolerates_among`"
        );

        for (tier, _) in self.limits().filter(|&(tier, limit)| tier != DEFAULT_TIER && limit > 0) {
            assert!(
                !self.targets(tier, sim, nemesis).is_empty(),
                "no outage can hit {}: add this tier to `Nemesis::among`",
                names(&sim.hosts_where(|host| self.tier_of(host) == Some(tier)))
            );
        }
    }

    pub(in crate::testing::sim) fn allows_outages(&self) -> bool {
        self.limits.iter().any(|limit| *limit > 0)
    }

    /// Returns each tier and the number of its hosts that may fail.
    pub(super) fn limits(&self) -> impl Iterator<Item = (Tier, usize)> {
        self.limits.iter().copied().enumerate()
    }

    /// Returns the host's tier, or `None` for a client or for a non-node host that was not added to a tier.
    pub(super) fn tier_of(&self, host: &Host) -> Option<Tier> {
        let assigned = self.members.get(&ServerId::of(host)).copied();
        assigned.or(host.is_node().then_some(DEFAULT_TIER))
    }

    /// Returns the hosts in all tiers.
    pub(super) fn hosts(&self, sim: &Sim) -> Vec<Host> {
        sim.hosts_where(|host| self.tier_of(host).is_some())
    }

    /// Returns the hosts in `tier` that the nemesis may hit.
    pub(super) fn targets(&self, tier: Tier, sim: &Sim, nemesis: &Nemesis) -> Vec<Host> {
        let mut hosts = nemesis.victims.clone().unwrap_or_else(|| sim.hosts());
        hosts.retain(|host| self.tier_of(host) == Some(tier));
        hosts
    }

    /// Returns whether `host` has restarted but has not yet called [`Host::recovered`].
    ///
    /// This is always false in a tier whose hosts never report recovery, which is usual for stateless hosts.
    /// If a host outside all tiers reports recovery, the default tier is treated as one that reports it.
    pub(super) fn is_recovering(&self, host: &Host, sim: &Sim, nemesis: &Nemesis) -> bool {
        if !host.is_up() || !host.with_state(|host| host.is_recovering) {
            return false;
        }
        if host.is_node() && nemesis.max_down.is_some() {
            return true;
        }

        let reporters = sim.hosts_where(|other| other.with_state(|other| other.reports_recoveries));
        reporters.iter().any(|other| self.tier_of(other).or(Some(DEFAULT_TIER)) == self.tier_of(host))
    }
}

impl ServerId {
    pub(in crate::testing::sim) fn of(host: &Host) -> Self {
        if host.is_node() { Self::Node(host.id()) } else { Self::Host(host.name().to_owned()) }
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(id) => write!(f, "node{id}"),
            Self::Host(name) => f.write_str(name),
        }
    }
}

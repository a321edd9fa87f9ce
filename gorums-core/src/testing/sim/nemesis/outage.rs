//! Chooses the hosts that an outage takes out, and the fault that hits each of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::draw::part_of;
use super::fault::{Fault, Victim};
use super::kind::{FaultKind, Kind};
use super::tolerance::{ServerId, Tier, Tolerance};
use super::{Nemesis, Target};
use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;
use crate::testing::sim::trace::HostId;
use crate::testing::sim::world::{Status, derive_rng};

/// The number of outages per run. One of them targets a different host in each seed, in round-robin order.
/// The other two hit the busiest host, so that a leader's successor fails too.
const OUTAGES_PER_RUN: usize = 3;
/// An extended outage takes longer to simulate than the rest of a run, so an outage is only extended in one of
/// this many seeds.
const SEEDS_PER_EXTENDED_OUTAGE: u64 = 10;
/// One fault takes the host out, and another may skew its clock.
const FAULTS_PER_HOST: usize = 2;
/// The maximum delay before a client restart. The restart is triggered by a successful operation, often the
/// client's own, so the delay lets it interrupt a later operation.
const LONGEST_RESTART_DELAY: Duration = Duration::from_millis(400);

/// A period in which some servers are unavailable, and all other hosts are healthy.
pub(in crate::testing::sim) struct Outage<'a> {
    sim: &'a Sim,
    nemesis: &'a Nemesis,
    tolerance: &'a Tolerance,
    is_round_robin: bool,
    /// The only tier to take out, or `None` for all of them.
    only_tier: Option<Tier>,
    /// Whether early progress is ignored, because it may rely on a lease that the service can no longer
    /// renew.
    pub(in crate::testing::sim) is_extended: bool,
    /// This outage's fault numbers. They are reserved in advance, so that shrinking can drop one outage
    /// without renumbering the others.
    numbers: Range<usize>,
    /// The fault number reserved for the client restart, if the workload has one.
    restart_number: Option<usize>,
    rng: Rng,
    victims: Vec<Host>,
    faults: Vec<Fault>,
    restart: Option<ClientRestart>,
    end: CancellationToken,
}

struct ClientRestart {
    client: Host,
    delay: Duration,
    /// The restart is a numbered fault, so that a failure report lists it and shrinking can drop it.
    crash: Fault,
}

/// A way to take a host out.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Down,
    Paused,
    Isolated,
    /// All clients but one can still reach the host.
    CutFromPeers,
}

impl Mode {
    const ALL: [Self; 4] = [Self::Down, Self::Paused, Self::Isolated, Self::CutFromPeers];

    /// Returns the kinds of faults that have this effect and that the nemesis allows.
    fn kinds(self, nemesis: &Nemesis) -> Vec<Kind> {
        let kinds: &[FaultKind] = match self {
            Self::Down => &[FaultKind::Crash, FaultKind::PowerLoss],
            Self::Paused => &[FaultKind::Pause],
            Self::Isolated | Self::CutFromPeers => &[FaultKind::Cut, FaultKind::Partition, FaultKind::Hold],
        };
        nemesis.kinds.iter().filter(|allowed| kinds.iter().any(|kind| allowed.is(*kind))).cloned().collect()
    }
}

impl<'a> Outage<'a> {
    /// Draws the outages of a run, except for those that shrinking has dropped. They have no victims yet.
    pub(in crate::testing::sim) fn draw_all(
        sim: &'a Sim,
        nemesis: &'a Nemesis,
        tolerance: &'a Tolerance,
    ) -> Vec<Self> {
        let reduction = &sim.world.reduction;
        let ends_early = reduction.window.as_ref().is_some_and(|window| window.end < nemesis.duration);
        if !tolerance.allows_outages() || ends_early || reduction.exploration.is_some() {
            return Vec::new();
        }

        // Some bugs only appear while another tier is healthy. These outages come last, so that the others are
        // the same as without exploration.
        let mut single_tiers: Vec<_> =
            tolerance.limits().filter(|(_, limit)| *limit > 0).map(|(tier, _)| Some(tier)).collect();
        if !sim.world.explores || single_tiers.len() < 2 {
            single_tiers.clear();
        }
        let tiers = [None; OUTAGES_PER_RUN].into_iter().chain(single_tiers);

        let mut rng = derive_rng(sim.seed(), "outages");
        let round_robin = rng.usize(..OUTAGES_PER_RUN);
        let reserved = FAULTS_PER_HOST * tolerance.hosts(sim).len();
        let outages = tiers.enumerate().map(|(index, only_tier)| {
            let mut state = sim.world.state.lock();
            let first = state.faults_drawn + 1;
            state.faults_drawn += reserved + usize::from(tolerance.restarts_client);
            Self {
                sim,
                nemesis,
                tolerance,
                is_round_robin: index == round_robin || (only_tier.is_some() && rng.bool()),
                only_tier,
                is_extended: is_extended(index, sim.seed()),
                numbers: first..first + reserved,
                restart_number: tolerance.restarts_client.then_some(first + reserved),
                rng: rng.fork(),
                victims: Vec::new(),
                faults: Vec::new(),
                restart: None,
                end: CancellationToken::new(),
            }
        });

        outages.filter(|outage| outage.numbers.clone().any(|number| reduction.allows(number))).collect()
    }

    /// Chooses the victims and their faults. Returns whether any host can be taken out.
    ///
    /// `sent` counts each host's recent messages. `writer` is the client that is always cut off from the
    /// victims, and that may restart. The faults last for at most `limit`, plus the delay before that
    /// restart.
    pub(in crate::testing::sim) fn plan(
        &mut self,
        sent: &BTreeMap<HostId, usize>,
        writer: Option<&Host>,
        limit: Duration,
    ) -> bool {
        if self.exceeds_tolerance() {
            return false;
        }
        let sim = self.sim;
        let nemesis = self.nemesis;

        self.restart = writer.and_then(|client| self.draw_restart(client));
        let limit = self.restart.as_ref().map_or(limit, |restart| limit.saturating_add(restart.delay));

        let skew = nemesis.kinds.iter().find(|kind| matches!(kind, Kind::Skew(_)));
        let numbers = self.numbers.clone().step_by(FAULTS_PER_HOST);
        let mut node_crashes = 0;
        for ((host, lap), number) in self.choose_victims(sent).into_iter().zip(numbers) {
            let max_down = nemesis.max_down.filter(|_| host.is_node());
            let modes =
                self.modes(max_down.is_none_or(|max| host.may_go_down(max.saturating_sub(node_crashes))));
            if modes.is_empty() {
                continue;
            }

            // Cycling through the modes pairs each host with each mode in fewer seeds than random draws
            // would.
            let mode =
                modes[if self.is_round_robin { lap % modes.len() } else { self.rng.usize(..modes.len()) }];
            node_crashes += usize::from(mode == Mode::Down && host.is_node());

            let is_spared =
                |other: &Host| mode == Mode::CutFromPeers && other.is_client() && Some(other) != writer;
            let victim =
                Victim::CutOff(host.clone(), sim.hosts_where(|other| *other != host && !is_spared(other)));
            let kinds = self.rng.choice(mode.kinds(nemesis)).into_iter().chain(skew.cloned());
            for (kind, number) in kinds.zip(number..) {
                let target = Target { kind, candidates: vec![host.clone()] };
                let mut fault = Fault::new(&target, victim.clone(), limit, &mut self.rng);
                fault.number = number;
                fault.early_end = Some(self.end.clone());
                self.faults.push(fault);
            }

            if sim.world.reduction.allows(number) {
                self.victims.push(host);
            }
        }
        !self.victims.is_empty()
    }

    /// Draws the client restart, if any. It makes the same random draws even if shrinking has dropped the
    /// restart, so that the victims stay the same.
    fn draw_restart(&mut self, client: &Host) -> Option<ClientRestart> {
        let number = self.restart_number?;
        let target = Target { kind: Kind::BuiltIn(FaultKind::Crash), candidates: vec![client.clone()] };
        let mut crash = Fault::new(&target, Victim::Host(client.clone()), Duration::ZERO, &mut self.rng);
        crash.number = number;
        let delay = part_of(&mut self.rng, LONGEST_RESTART_DELAY);

        self.sim.world.reduction.allows(number).then(|| ClientRestart {
            client: client.clone(),
            delay,
            crash,
        })
    }

    /// Picks the victims from all tiers. Each victim is paired with the number of complete round-robin passes
    /// over its tier so far.
    fn choose_victims(&mut self, sent: &BTreeMap<HostId, usize>) -> Vec<(Host, usize)> {
        let tolerance = self.tolerance;
        let turn = self.turn();
        let mut victims = Vec::new();
        let mut combinations = 1_usize;

        for (tier, tolerated) in tolerance.limits() {
            let mut hosts = tolerance.targets(tier, self.sim, self.nemesis);
            hosts.retain(|host| host.status() == Status::Running);
            if tolerated == 0 || hosts.is_empty() || self.only_tier.is_some_and(|only| only != tier) {
                continue;
            }

            // Each tier advances by one host per seed, and by one more whenever the earlier tiers have gone
            // through all of their combinations. Without the extra step, tiers of equal size would always
            // lose the same pairs of hosts.
            let first = (turn % combinations + turn / combinations) % hosts.len();
            combinations = combinations.saturating_mul(hosts.len());

            let lap = turn / hosts.len();
            let chosen = self.choose(hosts, self.faulty_in(tier), tolerated, first, sent);
            victims.extend(chosen.into_iter().map(|host| (host, lap)));
        }
        victims
    }

    /// Returns this outage's position in the round-robin order. Extended outages occur only at a fixed
    /// interval of seeds, so the seed is divided by that interval to avoid skipping hosts.
    fn turn(&self) -> usize {
        let step = if self.is_extended { SEEDS_PER_EXTENDED_OUTAGE } else { 1 };
        (self.sim.seed() / step) as usize
    }

    /// Picks victims from one tier's `hosts`, leaving room for those that are already `faulty`. A round-robin
    /// outage starts at index `first`.
    fn choose(
        &mut self,
        mut hosts: Vec<Host>,
        mut faulty: BTreeSet<ServerId>,
        tolerated: usize,
        first: usize,
        sent: &BTreeMap<HostId, usize>,
    ) -> Vec<Host> {
        let mut room = tolerated - faulty.len();
        if self.is_round_robin {
            hosts.rotate_left(first);
        } else {
            self.rng.shuffle(&mut hosts);
            hosts.sort_by_key(|host| Reverse(sent.get(&host.id)));
            self.rng.shuffle(&mut hosts[1..]);
            room = self.rng.usize(room.min(1)..=room);
        }

        let limit = faulty.len() + room;
        hosts.retain(|host| {
            let id = ServerId::of(host);
            faulty.contains(&id) || faulty.len() < limit && faulty.insert(id)
        });
        hosts
    }

    fn modes(&self, may_crash: bool) -> Vec<Mode> {
        let applies = |mode: &Mode| match mode {
            Mode::Down => may_crash,
            Mode::Paused | Mode::Isolated => true,
            Mode::CutFromPeers => self.sim.world.nodes_talk(),
        };
        Mode::ALL.into_iter().filter(applies).filter(|mode| !mode.kinds(self.nemesis).is_empty()).collect()
    }

    /// Returns whether this outage only occurs with exploration.
    pub(in crate::testing::sim) fn is_single_tier(&self) -> bool {
        self.only_tier.is_some()
    }

    pub(in crate::testing::sim) fn victims(&self) -> impl Iterator<Item = ServerId> {
        self.victims.iter().map(ServerId::of)
    }

    /// Returns whether any tier has more failed hosts than the service tolerates.
    pub(in crate::testing::sim) fn exceeds_tolerance(&self) -> bool {
        self.tolerance.limits().any(|(tier, tolerated)| self.faulty_in(tier).len() > tolerated)
    }

    pub(in crate::testing::sim) fn has_recovering_hosts(&self) -> bool {
        self.tolerance.hosts(self.sim).iter().any(|host| self.is_recovering(host))
    }

    /// Returns the victims, and all other hosts that count toward the tolerated failures.
    pub(in crate::testing::sim) fn faulty_hosts(&self) -> Vec<ServerId> {
        self.tolerance.limits().flat_map(|(tier, _)| self.faulty_in(tier)).collect()
    }

    fn faulty_in(&self, tier: Tier) -> BTreeSet<ServerId> {
        let blocked = self.blocked_hosts();
        let is_faulty = |host: &&Host| {
            self.victims.contains(host)
                || host.is_twin()
                || host.status() != Status::Running
                || self.is_recovering(host)
                || blocked.contains(&host.id)
        };

        let hosts = self.sim.hosts_where(|host| self.tolerance.tier_of(host) == Some(tier));
        hosts.iter().filter(is_faulty).map(ServerId::of).collect()
    }

    fn is_recovering(&self, host: &Host) -> bool {
        self.tolerance.is_recovering(host, self.sim, self.nemesis)
    }

    /// Returns whether `host` is not running, or has been cut off by the script.
    pub(in crate::testing::sim) fn is_disturbed(&self, host: &Host) -> bool {
        host.status() != Status::Running || self.blocked_hosts().contains(&host.id)
    }

    /// Returns the hosts that count as cut off by the script. If one end of a cut link is a tier member that
    /// is cut off from all nodes, only that end counts. Otherwise, both ends do.
    fn blocked_hosts(&self) -> BTreeSet<HostId> {
        let links = self.sim.world.links.lock().blocked(&self.numbers);
        let servers = self.tolerance.hosts(self.sim);
        let nodes = self.sim.hosts_where(Host::is_node);
        let is_isolated = |host: HostId| {
            servers.iter().any(|server| server.id == host)
                && nodes.iter().all(|node| node.id == host || links.contains(&(host, node.id)))
        };
        let ends = links.iter().flat_map(|&(from, to)| [(from, to), (to, from)]);
        ends.filter(|&(end, other)| is_isolated(end) || !is_isolated(other)).map(|(end, _)| end).collect()
    }

    /// Takes the victims out, and brings them back after [`end`](Self::end).
    pub(in crate::testing::sim) async fn run(&self) {
        join_all(self.faults.iter().map(|fault| fault.clone().run(self.sim, self.nemesis))).await;
    }

    /// Restarts a client, and returns that client before its program runs again. Returns `None` if no restart
    /// was planned, or if the script's own faults mean that the client cannot be expected to make progress.
    pub(in crate::testing::sim) async fn restart_client(&self) -> Option<&Host> {
        let ClientRestart { client, delay, crash } = self.restart.as_ref()?;
        sleep(*delay).await;
        if self.exceeds_tolerance() || self.is_disturbed(client) {
            return None;
        }

        crash.clone().run(self.sim, self.nemesis).await;
        Some(client)
    }

    pub(in crate::testing::sim) fn end(&self) {
        self.end.cancel();
    }
}

/// Returns whether the outage with this index is extended. The last outage of all tiers and the outages of single
/// tiers that follow it are each extended in different seeds.
fn is_extended(index: usize, seed: u64) -> bool {
    let Some(offset) = index.checked_sub(OUTAGES_PER_RUN - 1) else { return false };
    seed.wrapping_add(offset as u64).is_multiple_of(SEEDS_PER_EXTENDED_OUTAGE)
}

//! Randomly partitions, pauses and kills nodes in network namespaces, and measures the outages that clients
//! see.

use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use super::namespace::{CLIENTS, Cuts, Hosts};
use super::{MS, Served, report};

/// The longest allowed outage while a majority is running and connected in both directions.
const LIMIT: Duration = Duration::from_secs(10);

/// The number of injected faults, and the outages they caused.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    seed: u64,
    partitions: u32,
    kills: u32,
    pauses: u32,
    replaced: u32,
    /// For each fault that was injected or ended while a majority was connected, the longest outage that
    /// followed.
    gaps: Vec<Duration>,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, partitions, kills, pauses, replaced, gaps } = self;
        write!(f, "seed {seed}: {partitions} partitions, {kills} kills, {pauses} pauses")?;
        if *replaced > 0 {
            write!(f, ", {replaced} nodes replaced")?;
        }

        let longest = gaps.iter().max().copied().unwrap_or_default();
        let changes = gaps.len();
        write!(f, "; longest outage {longest:.1?} across {changes} changes with a connected majority")
    }
}

/// Injects faults into nodes and links.
#[derive(Debug)]
pub struct Storm<'a> {
    hosts: &'a mut Hosts,
    served: Served,
    /// Whether partitions also cut clients off from nodes.
    cuts_clients: bool,
    members: BTreeSet<u32>,
    paused: BTreeSet<u32>,
    cuts: Cuts,
    rounds: u64,
    figures: Figures,
    started: Instant,
    /// A human-readable log of the faults.
    log: String,
}

impl<'a> Storm<'a> {
    /// Creates a storm with the seed in `GORUMS_SEED`, or with a random one, and prints the seed.
    pub fn new(hosts: &'a mut Hosts, served: Served, cuts_clients: bool) -> Self {
        let seed = std::env::var("GORUMS_SEED").ok();
        let seed = seed.map_or_else(|| rand::random_range(0..1_000_000), |seed| seed.parse().unwrap());
        report("partitions", &format!("set GORUMS_SEED={seed} to replay this run"));

        Self {
            members: hosts.nodes().into_iter().map(|(id, _)| id).collect(),
            hosts,
            served,
            cuts_clients,
            paused: BTreeSet::new(),
            cuts: Cuts::new(),
            rounds: 0,
            figures: Figures { seed, ..Figures::default() },
            started: Instant::now(),
            log: String::new(),
        }
    }

    /// Injects faults for the given time. Each round starts with faults that can affect any node. Then a
    /// majority stays up and connected, and must resume service in time, whatever happens to the other nodes
    /// and their links.
    pub fn rage(&mut self, time: Duration) {
        let started = Instant::now();
        while started.elapsed() < time {
            let mut rng = self.next_round();
            for _ in 0..rng.random_range(1..=3) {
                self.harm(&mut rng, &BTreeSet::new());
                sleep(MS * rng.random_range(200..2_000));
            }

            let majority = self.majority(&mut rng, None);
            self.spare(&majority);
            if rng.random_bool(0.5) {
                // Partition the network so that the nodes outside the majority, which may include the leader,
                // can reach only one node inside it.
                let reachable = *majority.iter().collect::<Vec<_>>().choose(&mut rng).unwrap();
                let cuts = self.pairs().filter(|(from, to)| from != reachable && to != reachable).collect();
                self.cut(cuts, &majority);
            }

            self.watch(&mut rng, &majority);
        }
    }

    /// Starts a new node to replace the member `old`, while majorities of both the old and the new members
    /// stay up and connected. `change` receives the new node's id and address, and must return once that node
    /// is a member.
    pub fn replace(&mut self, old: u32, change: impl FnOnce(u32, String) + Send) {
        let mut rng = self.next_round();
        let (new, address) = self.hosts.add();
        self.note(&format!("{new} replaces {old}"));

        let mut majority = self.majority(&mut rng, Some(old));
        majority.insert(new);
        self.members.insert(new);
        self.spare(&majority);

        thread::scope(|scope| {
            let changing = scope.spawn(move || change(new, address));
            while !changing.is_finished() {
                self.watch(&mut rng, &majority);
            }
        });

        self.note(&format!("{new} has replaced {old}"));
        self.members.remove(&old);
        self.paused.remove(&old);
        drop(self.hosts.node(old).take());
        self.figures.replaced += 1;
    }

    /// Ends all faults, and writes `storm.log` next to the nodes' logs.
    pub fn calm(mut self) -> Figures {
        self.spare(&self.members.clone());
        self.hosts.write_log("storm.log", &self.log);
        self.figures
    }

    /// Starts a round with its own random generator, so that a seed stays reproducible even though the length
    /// of a round depends on how soon service resumes.
    fn next_round(&mut self) -> SmallRng {
        self.rounds += 1;
        SmallRng::seed_from_u64(self.figures.seed.wrapping_mul(1_000).wrapping_add(self.rounds))
    }

    /// Returns a random majority of the members that does not include `without`.
    fn majority(&self, rng: &mut SmallRng, without: Option<u32>) -> BTreeSet<u32> {
        let mut nodes: Vec<_> = self.members.iter().copied().filter(|id| Some(*id) != without).collect();
        nodes.shuffle(rng);
        nodes.truncate(self.members.len() / 2 + 1);
        nodes.into_iter().collect()
    }

    /// Injects a few faults outside the majority, and checks that service resumes soon after each. Each fault
    /// may force an election, so the next one is injected only after service has resumed.
    fn watch(&mut self, rng: &mut SmallRng, majority: &BTreeSet<u32>) {
        for _ in 0..rng.random_range(1..=4) {
            let since = Instant::now();
            // An isolated leader may keep serving until its lease expires, so early successes prove nothing.
            let earliest_end = since + MS * rng.random_range(1_500..4_000);
            while Instant::now() < earliest_end || !self.served.lately() {
                sleep(20 * MS);
                let gap = self.served.gap(since);
                assert!(
                    gap < LIMIT,
                    "seed {}: unavailable for {gap:?} although nodes {majority:?} are connected:\n{}",
                    self.figures.seed,
                    self.log
                );
            }

            let gap = self.served.gap(since);
            self.figures.gaps.push(gap);
            self.note(&format!("longest outage {gap:.1?}"));
            self.harm(rng, majority);
        }
    }

    fn note(&mut self, what: &str) {
        writeln!(self.log, "{:>6.1} s  {what}", self.started.elapsed().as_secs_f64()).unwrap();
    }

    /// Resumes or restarts these nodes, and restores their links to each other and to the clients.
    fn spare(&mut self, spared: &BTreeSet<u32>) {
        self.note(&format!("{spared:?} are healthy and connected"));
        for id in spared {
            if self.paused.remove(id) {
                self.hosts.node(*id).as_ref().unwrap().signal("CONT");
            }
            if self.hosts.node(*id).is_none() {
                self.hosts.spawn(*id);
            }
        }

        self.cut(self.cuts.clone(), spared);
    }

    /// Injects or ends one random fault. The `spared` nodes and the links between them are not affected.
    fn harm(&mut self, rng: &mut SmallRng, spared: &BTreeSet<u32>) {
        let members: Vec<_> = self.members.iter().copied().collect();
        let victim = *members.choose(rng).unwrap();

        match rng.random_range(0..10) {
            0..6 => {
                let cuts = self.random_partition(rng);
                self.figures.partitions += 1;
                self.cut(cuts, spared);
            }
            _ if spared.contains(&victim) => {}
            6..8 if self.hosts.node(victim).is_none() => {
                self.note(&format!("starting {victim}"));
                self.hosts.spawn(victim);
            }
            6..8 => {
                self.note(&format!("killing {victim}"));
                self.figures.kills += 1;
                self.paused.remove(&victim);
                self.hosts.node(victim).take().unwrap().kill();
            }
            _ if self.paused.remove(&victim) => {
                self.note(&format!("resuming {victim}"));
                self.hosts.node(victim).as_ref().unwrap().signal("CONT");
            }
            _ => {
                if let Some(node) = self.hosts.node(victim) {
                    node.signal("STOP");
                    self.figures.pauses += 1;
                    self.paused.insert(victim);
                    self.note(&format!("paused {victim}"));
                }
            }
        }
    }

    fn cut(&mut self, mut cuts: Cuts, spared: &BTreeSet<u32>) {
        let is_spared = |host| host == CLIENTS || spared.contains(&host);
        cuts.retain(|(from, to)| !(is_spared(*from) && is_spared(*to)));

        if cuts != self.cuts {
            self.hosts.cut(&cuts);
            let text: Vec<_> = cuts.iter().map(|(from, to)| format!("{from}>{to}")).collect();
            self.note(&format!("cut: {}", text.join(" ")));
            self.cuts = cuts;
        }
    }

    /// Returns all links that can be cut, in both directions.
    fn pairs(&self) -> impl Iterator<Item = (u32, u32)> + use<> {
        let hosts: Vec<_> =
            self.members.iter().copied().chain(self.cuts_clients.then_some(CLIENTS)).collect();
        let to = hosts.clone();
        let pairs = hosts.into_iter().flat_map(move |from| to.clone().into_iter().map(move |to| (from, to)));
        pairs.filter(|(from, to)| from != to)
    }

    /// Returns the links to cut for a random partition.
    fn random_partition(&self, rng: &mut SmallRng) -> Cuts {
        let pairs = self.pairs();
        let side: Vec<_> = (0..=CLIENTS).map(|_| rng.random_bool(0.4)).collect();
        let bridge = self.members.iter().copied().collect::<Vec<_>>().choose(rng).copied().unwrap();
        let cut_probability = rng.random_range(0.1..0.6);

        match rng.random_range(0..4) {
            0 => Cuts::new(),
            // Split the hosts into two sides. In shape 2, one node can still reach both sides.
            shape @ 1..3 => pairs
                .filter(|(from, to)| side[*from as usize] != side[*to as usize])
                .filter(|(from, to)| shape == 1 || (*from != bridge && *to != bridge))
                .collect(),
            // Cut each direction independently, so that some links work only one way.
            _ => pairs.filter(|_| rng.random_bool(cut_probability)).collect(),
        }
    }
}

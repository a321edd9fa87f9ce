//! Simulates nodes with pinned keys that adopt new committees at different times, rotate their keys, and ban
//! one another.
//!
//! Each handler checks its caller against the local node's committee and bans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::testing::catalog::{ConfigurationSetting, ServerSetting, SystemSetting};
use gorums::testing::sim::{self, Host, Nemesis, Sim, Simulation};
use gorums::{
    Backoff, CallOptions, ClientTls, Code, Committee, Configuration, NodeError, NodeId, PeerId, PeerLimits,
    PinnedKeys, PrivateKey, Server, ServerContext, ServerTls, Status, System,
};
use tokio::time::{Instant, sleep};

use crate::draw::{chance, millis, number, one_of, subset};
use crate::plan::limits::{self, Drawn};
use crate::verdict::Reach;
use crate::{MIB, MS, SECOND};

const NODES: [u32; 5] = [1, 2, 3, 4, 5];
/// The nodes that belong to every committee, keep their keys, and are never banned.
const STEADY: [u32; 2] = [1, 2];
const OTHERS: [u32; 3] = [3, 4, 5];
/// The length of the initial phase, during which committees change and faults are injected.
const BUSY: Duration = SECOND;
/// The time by which every member must have reached all the others.
const LIMIT: Duration = Duration::from_secs(6);
/// How long a connection can be silent before it is considered dead.
const SILENCE: Duration = Duration::from_millis(200);
/// The route number that stands for a callback. A lower route number is used as the order key of a direct
/// call.
const CALLBACK: u8 = 2;
/// The per-peer rate limit, in runs that enable limits.
const REQUESTS_PER_SECOND: u64 = 20;
const RARE_STATES: [&str; 7] = [
    "vote",
    "steady vote",
    "a banned node was refused",
    "a former member was refused",
    "a node with a new key was not called",
    "a vote was over the limit",
    "an outsider was admitted",
];

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Vote {
    #[prost(uint32, tag = "1")]
    sender: u32,
    /// An increasing number that is unique within a run.
    #[prost(uint64, tag = "2")]
    number: u64,
    /// Identifies the ordered sequence that this vote belongs to, by the number of its first vote.
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

#[gorums_macros::service(package = "simulation")]
trait Votes {
    async fn ask(&self, ctx: &ServerContext, vote: Vote) -> Result<(), Status>;
    #[unicast]
    async fn tell(&self, ctx: &ServerContext, vote: Vote);
    #[quorumcall]
    async fn greet(&self, ctx: &ServerContext, request: ()) -> Result<(), Status>;
}

/// The state that the hosts of a run share.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are drawn one by one")]
struct Run {
    members: Vec<u32>,
    keys: BTreeMap<u32, PrivateKey>,
    /// A member that the committee wrongly lists with node 1's address, until the faults are healed.
    misplaced: Option<u32>,
    has_faults: bool,
    has_limits: bool,
    admits_outsiders: bool,
    /// The number of votes sent, keyed by sender and receiver.
    sent: BTreeMap<(u32, u32), u64>,
    /// Every ban issued so far, as a pair of the banning node and the banned node.
    bans: BTreeSet<(u32, u32)>,
    is_healed: bool,
    votes: u64,
    handled: BTreeSet<u64>,
    /// The votes that failed with an unambiguous error, and so must not have run.
    refused: BTreeSet<u64>,
    /// The last handled vote of each sequence.
    last: BTreeMap<u64, u64>,
    recovered: BTreeSet<u32>,
}

/// The committee and bans that a node has configured in gorums.
struct Policy {
    committee: Committee,
    banned_until: BTreeMap<u32, Instant>,
}

#[derive(Clone)]
struct Voter {
    run: Arc<Mutex<Run>>,
    policy: Arc<Mutex<Policy>>,
}

#[test]
#[ignore = "slow: takes seconds"]
fn only_current_unbanned_members_are_served() {
    let report = simulation().seeds(2).run(script);
    let states = [RARE_STATES.map(String::from).into(), limits::states(Drawn::InCommittee)].concat();
    Reach { from_seeds: 60, states: &states, at_least: 10, rules: &[] }.check(&report);
}

#[test]
#[ignore = "slow: takes seconds"]
fn same_seed_reproduces_the_same_committees() {
    simulation().seeds(1).check_repeats().run(script);
}

fn simulation() -> Simulation {
    Simulation::new().latency(MS..=3 * MS).time_limit(2 * LIMIT)
}

fn draw_key() -> PrivateKey {
    PrivateKey::ed25519(std::array::from_fn(|_| number(0..=255) as u8))
}

async fn script(sim: Sim) {
    let keys = NODES.map(|id| (id, draw_key())).into();
    let has_faults = chance(0.5);
    let run = Run {
        members: NODES.into(),
        keys,
        has_faults,
        has_limits: chance(0.3),
        admits_outsiders: chance(0.5),
        ..Run::default()
    };
    let run = Arc::new(Mutex::new(run));
    let hosts = NODES.map(|id| {
        let run = run.clone();
        sim.node(id, async move |host| serve(&host, run.clone()).await)
    });

    let epochs = async {
        while sim::elapsed() < BUSY {
            sleep(millis(20..=300)).await;
            run.lock().unwrap().members = [STEADY.into(), subset(&OTHERS)].concat();
            run.lock().unwrap().misplaced = chance(0.2).then(|| one_of(&OTHERS));
            if chance(0.3) {
                let id = one_of(&OTHERS);
                run.lock().unwrap().keys.insert(id, draw_key());
                hosts[id as usize - 1].restart();
            }
        }
    };
    let faults = async {
        if has_faults {
            sim.nemesis(Nemesis::during(BUSY).longest(300 * MS)).await;
        }
    };
    futures_util::future::join(epochs, faults).await;

    hosts.iter().for_each(Host::start);
    run.lock().unwrap().is_healed = true;
    while run.lock().map(|run| run.recovered.len() < run.members.len()).unwrap() {
        assert!(sim::elapsed() < LIMIT, "only {:?} reached all members", run.lock().unwrap().recovered);
        sleep(50 * MS).await;
    }

    let (committee, is_admitted) =
        run.lock().map(|run| (run.committee(&STEADY), run.admits_outsiders)).unwrap();
    sim.client("outsider", async move |host| greet_as_outsider(&host, &committee, is_admitted).await);
    sim.join_clients().await;

    let run = run.lock().unwrap();
    assert_eq!(run.handled.intersection(&run.refused).next(), None, "a rejected vote was handled");
}

/// Checks that a client without a key is served if and only if the servers allow anonymous clients.
async fn greet_as_outsider(host: &Host, committee: &Committee, is_admitted: bool) -> sim::Result {
    let builder = Configuration::builder().committee(committee).connector(host.clone());
    limits::count(&ConfigurationSetting::of(&builder));

    let result = builder.connect_lazy()?.greet(()).first().await;
    assert_eq!(result.is_ok(), is_admitted, "{result:?}");
    sim::count("an outsider was admitted", is_admitted.into());
    Ok(())
}

impl Run {
    /// Returns whether `error` is a rejection by the rate limit, and `sender` really sent enough votes to
    /// exceed that limit.
    fn is_over_limit(&self, sender: u32, error: &NodeError) -> bool {
        self.has_limits
            && error.status().is_some_and(|status| status.code() == Code::ResourceExhausted)
            && self.sent[&(sender, error.node().get())] > REQUESTS_PER_SECOND
    }

    /// Records why a vote failed, if the sender's committee, a ban or a limit explains it.
    fn count_refusal(&self, sender: u32, committee: &Committee, error: &NodeError) {
        let target = error.node().get();
        let is_denied = error.stream_status().is_some_and(|status| status.code() == Code::PermissionDenied);
        sim::reached(match () {
            () if self.is_over_limit(sender, error) => "a vote was over the limit",
            () if is_denied && !self.members.contains(&sender) => "a former member was refused",
            () if is_denied && self.bans.contains(&(target, sender)) => "a banned node was refused",
            () if committee.key(target) != Some(&self.keys[&target].public_key()) => {
                "a node with a new key was not called"
            }
            () => "another failure",
        });
    }

    fn committee(&self, ids: &[u32]) -> Committee {
        let misplaced = self.misplaced.filter(|_| !self.is_healed);
        let address = |id| format!("node{}:9000", if misplaced == Some(id) { 1 } else { id });
        let members = ids.iter().map(|id| (id, address(*id), self.keys[id].public_key()));
        if misplaced.is_some() { Committee::new_lenient(members) } else { Committee::new(members) }.unwrap()
    }
}

async fn serve(host: &Host, run: Arc<Mutex<Run>>) -> sim::Result {
    let own = host.id().get();
    let (committee, key, has_limits) =
        run.lock().map(|run| (run.committee(&NODES), run.keys[&own].clone(), run.has_limits)).unwrap();

    let mut server = Server::builder().keepalive(SILENCE, SILENCE);
    if has_limits {
        let limits =
            PeerLimits::new().requests_per_second(REQUESTS_PER_SECOND).bytes_per_second(4_000).connections(2);
        server = server.peer_limits(limits).max_peer_memory(2 * MIB);
    }
    if run.lock().unwrap().admits_outsiders {
        server = server.allow_anonymous_clients();
    }
    // `trust_claimed_ids` must have no effect when keys are pinned.
    if chance(0.3) {
        server = server.trust_claimed_ids();
    }

    let dialler =
        Configuration::builder().keepalive(SILENCE, SILENCE).connect_timeout(SILENCE).timeout(SECOND);
    let mut dialler = dialler.backoff(Backoff { initial: 10 * MS, max: SILENCE });

    let bound = host.system_with(|mut builder| {
        if chance(0.5) {
            builder = builder.key(key);
        } else {
            let keys = PinnedKeys::default();
            server = server.tls(ServerTls::pinned(&key, &keys));
            dialler = dialler.tls(ClientTls::pinned(&key, &keys));
        }
        limits::count(&ServerSetting::of(&server));
        let builder = builder.committee(&committee).server(server).configuration(dialler);
        limits::count(&SystemSetting::of(&builder));
        builder
    })?;

    let voter =
        Voter { run, policy: Arc::new(Mutex::new(Policy { committee, banned_until: BTreeMap::new() })) };
    let mut system = bound.add_service(VotesServer::new(voter.clone())).serve();

    let mut sequences = BTreeMap::new();
    while !voter.run.lock().unwrap().is_healed {
        match number(0..=19) {
            0..=1 => {
                let old = voter.policy.lock().unwrap().committee.clone();
                voter.adopt_committee(&mut system)?;
                // Ordering is not guaranteed between calls to a node's old and new addresses.
                let new = voter.policy.lock().unwrap().committee.clone();
                sequences.retain(|&(node, route): &(u32, u8), _| {
                    route == CALLBACK || old.address(node) == new.address(node)
                });
            }
            2 => voter.ban_or_disconnect(&system),
            _ => voter.vote(&system, &mut sequences),
        }

        // A member that leaves and rejoins counts as a new node, so its sequences start over.
        sequences.retain(|(node, _), _| system.configuration().contains(node));
        sleep(millis(1..=15)).await;
    }

    voter.adopt_committee(&mut system)?;
    let members = system.configuration();
    if members.contains(own) {
        while members.greet(()).all().await.is_err() || !system.peers().node_ids().eq(members.node_ids()) {
            sleep(100 * MS).await;
        }
        voter.run.lock().unwrap().recovered.insert(own);
    }
    std::future::pending().await
}

impl Voter {
    fn adopt_committee(&self, system: &mut System) -> sim::Result {
        let committee = self.run.lock().map(|run| run.committee(&run.members)).unwrap();
        system.set_committee(&committee)?;

        assert!(system.configuration().node_ids().eq(committee.node_ids()));
        assert!(system.peers().node_ids().all(|id| id == system.id() || committee.contains(id)));

        self.policy.lock().unwrap().committee = committee;
        Ok(())
    }

    fn ban_or_disconnect(&self, system: &System) {
        let peer = NodeId::new(one_of(&OTHERS)).unwrap();
        let duration = one_of(&[0, 10, 100, 500]) * MS;
        if chance(0.3) {
            return system.server().disconnect(peer);
        }

        if duration.is_zero() {
            system.server().unban(peer);
        } else {
            system.server().ban(peer, duration);
            self.run.lock().unwrap().bans.insert((system.id().get(), peer.get()));
        }
        self.policy.lock().unwrap().banned_until.insert(peer.get(), Instant::now() + duration);
    }

    /// Sends a few votes to a random node over a random route.
    fn vote(&self, system: &System, sequences: &mut BTreeMap<(u32, u8), u64>) {
        let sender = system.id().get();
        let target = one_of(&NODES);
        let route = one_of(&[0, 1, CALLBACK]);
        let nodes = if route == CALLBACK { system.peers() } else { system.configuration().clone() };
        let Some(node) = nodes.node(target).filter(|_| target != sender) else { return };

        for _ in 0..number(1..=4) {
            let mut run = self.run.lock().unwrap();
            run.votes += 1;
            *run.sent.entry((sender, target)).or_default() += 1;
            let vote = Vote {
                sender,
                number: run.votes,
                sequence: *sequences.entry((target, route)).or_insert(run.votes),
            };

            let is_steady = !run.has_faults && STEADY.contains(&sender) && STEADY.contains(&target);
            let node = node.with_order_key(route);
            let Self { run, policy } = self.clone();
            // `bytes_per_second` may delay a vote between steady nodes, but must not make it fail.
            let options = CallOptions::new().timeout(if is_steady { LIMIT } else { SECOND });

            // A host starts tasks in the order in which they were spawned, so the votes stay in order.
            tokio::spawn(async move {
                let result = if chance(0.5) {
                    node.ask(vote).options(options).await
                } else {
                    node.tell(vote).options(options).await
                };
                let Err(error) = result else {
                    return sim::reached(if is_steady { "steady vote" } else { "vote" });
                };

                let policy = policy.lock().unwrap();
                let mut run = run.lock().unwrap();
                let is_excused = !is_steady || run.is_over_limit(sender, &error);
                assert!(is_excused, "a change disrupted a vote between two unaffected members: {error:#}");
                if !error.is_ambiguous() {
                    run.refused.insert(vote.number);
                }
                run.count_refusal(sender, &policy.committee, &error);
            });
        }
    }

    fn check(&self, ctx: &ServerContext, vote: Vote) {
        let policy = self.policy.lock().unwrap();
        let mut run = self.run.lock().unwrap();

        let key = ctx.peer_certificates().unwrap().public_key().unwrap();
        assert_eq!(policy.committee.key(vote.sender), Some(&key), "{vote:?} is not from a current member");
        assert_eq!(ctx.sender(), NodeId::new(vote.sender).map(PeerId::Node));

        let is_banned = policy.banned_until.get(&vote.sender).is_some_and(|until| Instant::now() < *until);
        assert!(!is_banned, "{vote:?} is from a banned node");

        assert!(run.handled.insert(vote.number), "{vote:?} was handled twice");
        assert!(run.last.insert(vote.sequence, vote.number) < Some(vote.number), "{vote:?} was overtaken");
    }
}

impl Votes for Voter {
    async fn ask(&self, ctx: &ServerContext, vote: Vote) -> Result<(), Status> {
        self.tell(ctx, vote).await;
        Ok(())
    }

    async fn tell(&self, ctx: &ServerContext, vote: Vote) {
        self.check(ctx, vote);
        // Hold the turn, so that requests are still queued when their sender is banned or removed.
        sleep(millis(0..=20)).await;
    }

    async fn greet(&self, _: &ServerContext, (): ()) -> Result<(), Status> {
        Ok(())
    }
}

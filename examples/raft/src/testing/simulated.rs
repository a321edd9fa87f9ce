//! Runs nodes on the hosts of a [simulation](gorums::testing::sim), with disks that can lose power or fail.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use common::testing::{Disk, MS, MachineFaults, delay_replies, lengthen_links};
use gorums::testing::sim::{Host, Nemesis, Result, Sim, chance, random, reached};
use gorums::{ConfigurationBuilder, Server, ServerBuilder};
use tokio::time::sleep;

use crate::node::Node;
use crate::options::Options;
use crate::role::Leadership;
use crate::storage::{Application, Storage};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);
/// The shorter of two election timeouts. Followers that use it can elect a new leader well before
/// `LONG_TIMEOUT` has passed.
const SHORT_TIMEOUT: Duration = Duration::from_millis(150);
const LONG_TIMEOUT: Duration = Duration::from_millis(1_200);

/// The nodes of a simulated cluster.
#[derive(Debug)]
pub struct Simulated {
    sim: Sim,
    hosts: Vec<Host>,
    kept: Vec<Rc<Kept>>,
}

/// The state that survives a node's restarts.
#[derive(Debug, Default)]
struct Kept {
    /// The node, while it is serving.
    node: RefCell<Option<Node>>,
    /// Whether the operator has run `init`, which is not repeated if the disk is lost.
    is_initialized: Cell<bool>,
}

/// The environment that a node's program receives each time it starts.
#[derive(Debug)]
pub struct Machine {
    host: Host,
    kept: Rc<Kept>,
}

impl Simulated {
    /// Adds nodes with the ids 1 to `size`. `program` must start a node on the given machine and
    /// [serve](Machine::serve) it.
    pub fn start(sim: &Sim, size: u32, program: impl AsyncFn(Machine) -> Result + 'static) -> Rc<Self> {
        let program = Rc::new(program);
        let kept: Vec<_> = (0..size).map(|_| Rc::<Kept>::default()).collect();

        let hosts = (1..=size).zip(kept.clone()).map(|(id, kept)| {
            let program = program.clone();
            sim.node(id, async move |host| program(Machine { host, kept: kept.clone() }).await)
        });
        Rc::new(Self { sim: sim.clone(), hosts: hosts.collect(), kept })
    }

    /// Returns the nodes' hosts.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the host of the confirmed leader, if there is one.
    pub fn leader(&self) -> Option<Host> {
        self.hosts
            .iter()
            .find(|host| self.node(host).is_some_and(|node| node.leadership().borrow().is_leading()))
            .cloned()
    }

    /// Returns the confirmed leader's host and leadership, which changes whenever the confirmation lapses.
    pub fn leadership(&self) -> Option<(Host, Leadership)> {
        let leader = self.leader()?;
        let leadership = self.node(&leader)?.leadership().borrow().clone();
        Some((leader, leadership))
    }

    /// Draws round trips between the nodes, up to the longest that [`Machine::options`] allows.
    pub fn lengthen_links(&self) {
        lengthen_links(&self.sim, &self.hosts, (ELECTION_TIMEOUT / 2).saturating_sub(HEARTBEAT_INTERVAL));
    }

    /// Returns a nemesis that injects every kind of host and link fault for `duration`, mostly targeting the
    /// leader. For a third of the seeds, most faults come in bursts.
    pub fn nemesis(self: &Rc<Self>, duration: Duration) -> Nemesis {
        let cluster = self.clone();
        let sim = self.sim.clone();
        let nemesis = Nemesis::during(duration).aim(move || cluster.leader()).custom(
            "late replies",
            async move |host, duration| {
                // The second half lets the delayed messages drain.
                delay_replies(&sim, &host, duration / 2).await;
                sleep(duration / 2).await;
            },
        );
        if chance(1.0 / 3.0) { nemesis.mostly_bursts() } else { nemesis }
    }

    /// Waits until all nodes have joined the cluster, and then picks a random one. If there is a leader, it
    /// is picked at least half of the time.
    pub async fn settled_victim(&self) -> Host {
        while !self.hosts.iter().all(|host| self.node(host).is_some_and(|node| node.cluster_id().is_some())) {
            sleep(50 * MS).await;
        }
        let any = self.hosts[random(0..self.hosts.len() as u64) as usize].clone();
        self.leader().filter(|_| chance(0.5)).unwrap_or(any)
    }

    /// Waits until there is a confirmed leader, and returns its host.
    pub async fn wait_for_leader(&self) -> Host {
        loop {
            match self.leader() {
                Some(leader) => return leader,
                None => sleep(50 * MS).await,
            }
        }
    }

    /// Cuts the leader off from the other nodes, but not from clients, and returns it. The followers restart
    /// one at a time before the partition if `restarts_first` is set, and otherwise all together just after
    /// it.
    pub async fn isolate_leader_amid_restarts(&self, sim: &Sim, restarts_first: bool) -> Host {
        self.settled_victim().await;
        let leader = self.wait_for_leader().await;

        let followers = || self.hosts.iter().filter(|host| **host != leader);
        for host in followers().filter(|_| restarts_first) {
            host.restart();
            sleep(LONG_TIMEOUT).await;
        }

        sim.partition([&leader], followers());
        followers().filter(|_| !restarts_first).for_each(Host::restart);
        leader
    }

    /// Returns the disk and clock faults. Apply them only to a minority of the nodes, because a wiped node
    /// never rejoins.
    pub fn machine_faults(self: &Rc<Self>) -> MachineFaults {
        let cluster = self.clone();
        MachineFaults::new(move |host| cluster.node(host).map(|node| node.disk().clone()))
    }

    fn kept(&self, host: &Host) -> &Kept {
        &self.kept[host.id().get() as usize - 1]
    }

    fn node(&self, host: &Host) -> Option<Node> {
        self.kept(host).node.borrow().clone().filter(|_| host.is_up())
    }
}

impl Machine {
    /// Returns the node's host.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Returns options with short timeouts and frequent log compaction.
    pub fn options(&self) -> Options {
        let mut options = Options::new(self.host.id().get(), self.host.address());
        options.heartbeat_interval = HEARTBEAT_INTERVAL;
        options.election_timeout = ELECTION_TIMEOUT;
        options.call_timeout = 1_000 * MS;
        options.compact_every = 40;
        options.keep_entries = 5;
        options.seed = random(..);
        options
    }

    /// Like [`options`](Self::options), but each start draws an election timeout of 150 ms or 1.2 s. Restarts
    /// mostly lower it, since that is the direction that endangers a lease.
    pub fn options_with_random_timeout(&self) -> Options {
        let is_long = chance(if self.host.starts() == 1 { 0.9 } else { 0.1 });
        Options { election_timeout: if is_long { LONG_TIMEOUT } else { SHORT_TIMEOUT }, ..self.options() }
    }

    /// Opens the node's files on its host's simulated disk. The first time, initializes them for `application`.
    pub fn storage(&self, application: &impl Application) -> io::Result<Storage> {
        self.kept.node.take();
        let open = || {
            let [log, state] = ["log", "state"].map(|name| Disk::of(&self.host, name));
            Storage::on(log.checked_backend(), state.checked_backend())
        };

        if !self.kept.is_initialized.get() {
            open()?.init(application)?;
            self.kept.is_initialized.set(true);
        }
        open()
    }

    /// Returns a `connect` function for [`Node::start`] that dials from this host.
    pub fn connect(&self) -> impl Fn(ConfigurationBuilder) -> ConfigurationBuilder + Send + Sync + use<> {
        let host = self.host.clone();
        move |builder| builder.connector(host.clone())
    }

    /// Returns a server builder that detects dead clients quickly.
    pub fn server(&self) -> ServerBuilder {
        Server::builder().keepalive(300 * MS, 300 * MS)
    }

    /// Bootstraps a cluster of all nodes, and serves until the node fails, as the `raft` program does.
    pub async fn serve(&self, node: &Node, server: ServerBuilder) -> Result {
        let members = self.host.nodes().into_iter().map(|(id, address)| (id.get(), address)).collect();
        node.initialize(members).await?;
        self.kept.node.replace(Some(node.clone()));

        tokio::select! {
            biased;
            reason = node.failed() => {
                reached(if reason.contains("data is gone") { "a wiped node exits" } else { "a node exits" });
                if !reason.contains("data is gone") {
                    return Err(reason.into());
                }
                self.host.crash();
                Ok(())
            }
            ended = self.host.serve(server) => ended,
        }
    }
}

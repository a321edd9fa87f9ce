//! Runs many groups in three processes over TCP with default options, and prints the figures quoted in the
//! README.
#![cfg(target_os = "linux")]
#![allow(clippy::print_stdout, clippy::cast_precision_loss, reason = "the test prints measurements")]

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, io};

use futures_util::future::join_all;
use gorums::{Configuration, Node, Server, ServerContext, Status};
use gorums_openraft::GroupId;
use openraft::BasicNode;
use tokio::time::{Instant, sleep};

use crate::cluster::{CLUSTER, Groups, Replica, config, pattern};
use crate::store::Store;
use crate::{MS, SECOND};

/// The environment variable that passes a node's id to its process.
const NODE: &str = "GORUMS_OPENRAFT_NODE";
const SNAPSHOT_SIZE: usize = 256 << 20;

mod timed {
    use super::*;

    #[tokio::test]
    #[ignore = "slow: takes three minutes and needs an idle machine"]
    async fn thousand_groups_run_without_elections() {
        for (groups, quiet) in [(100, 20 * SECOND), (1000, 120 * SECOND)] {
            let processes = Processes::spawn();
            let addresses: Vec<_> = processes.0.iter().map(|(_, address)| address.clone()).collect();
            let nodes =
                Configuration::builder().nodes(&addresses).timeout(120 * SECOND).connect().await.unwrap();
            let baseline_kib = processes.sum(resident_kib);

            nodes.all().start(groups).await.unwrap();
            nodes.all().lead(addresses.clone()).await.unwrap();
            sleep(5 * SECOND).await;

            let before = terms(&nodes).await;
            let ticks = processes.sum(cpu_ticks);
            let begun = Instant::now();
            sleep(quiet).await;

            let replicas = 3.0 * groups as f64;
            // A tick is 10 ms, so ticks per second equal the percentage of one core.
            let cpu = (processes.sum(cpu_ticks) - ticks) as f64 / begun.elapsed().as_secs_f64() / replicas;
            let memory = (processes.sum(resident_kib) - baseline_kib) as f64 / replicas;
            println!("{groups} groups, per replica: {memory:.0} KiB, {cpu:.4} % of a core");

            assert!(terms(&nodes).await == before, "an election occurred during {quiet:?} of idle time");

            if groups == 1000 {
                send_snapshots(&nodes, &addresses).await;
                assert!(terms(&nodes).await == before, "an election occurred during the snapshots");
            }
        }
    }
}

async fn terms(nodes: &Configuration) -> Vec<Vec<u64>> {
    join_all(nodes.iter().map(|node| node.terms(()))).await.into_iter().map(Result::unwrap).collect()
}

/// Sends snapshots back to back for 15 s, because a single one takes less than an election timeout.
async fn send_snapshots(nodes: &Configuration, addresses: &[String]) {
    let [sender, receiver, _]: &[Node; 3] = nodes.nodes().try_into().unwrap();

    let begun = Instant::now();
    let mut times = Vec::new();
    let mut slowest_write = Duration::ZERO;
    while begun.elapsed() < 15 * SECOND {
        let group = 10_000 + times.len() as u64;
        receiver.expect_snapshot(group).await.unwrap();
        let (time, write) = sender.send_snapshot((group, addresses.to_vec())).await.unwrap();
        assert!(receiver.has_snapshot(group).await.unwrap());
        times.push(time);
        slowest_write = slowest_write.max(write);
    }

    times.sort();
    let count = times.len();
    let median = times[count / 2];
    println!(
        "{count} snapshots of 256 MiB, median {median:.2?}; slowest concurrent write {slowest_write:.1?}"
    );
}

/// The node processes and their addresses. Each process exits when its stdin is closed.
struct Processes(Vec<(Child, String)>);

impl Processes {
    fn spawn() -> Self {
        let spawn = |id: u64| {
            let mut command = Command::new(env::current_exe().unwrap());
            command.args(["--exact", "scale::node", "--ignored", "--nocapture"]).env(NODE, id.to_string());
            let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

            let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
            let address = lines.find_map(|line| Some(line.ok()?.split_once("listening on ")?.1.to_owned()));
            (child, address.unwrap())
        };
        Self((1..=3).map(spawn).collect())
    }

    fn sum(&self, measure: fn(u32) -> u64) -> u64 {
        self.0.iter().map(|(child, _)| measure(child.id())).sum()
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for (child, _) in &mut self.0 {
            _ = child.kill();
            _ = child.wait();
        }
    }
}

fn resident_kib(process: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    status.split_once("VmRSS:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

/// Returns the CPU time that a process has used in user and kernel mode, in clock ticks.
fn cpu_ticks(process: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
    fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs as a child process of the test above"]
async fn node() {
    let Ok(id) = env::var(NODE) else { return };
    let groups = Groups::new(CLUSTER, |node| node.addr.clone());
    let server = Server::builder().add_service(groups.service());
    let process =
        Process { id: id.parse().unwrap(), groups, replicas: Mutex::default(), learner: Mutex::default() };
    let server = server.add_service(ControlServer::new(process)).bind("127.0.0.1:0").await.unwrap();

    println!("listening on {}", server.local_addr());
    tokio::spawn(server.serve());
    tokio::task::spawn_blocking(|| io::stdin().read_to_end(&mut Vec::new())).await.unwrap().unwrap();
}

#[gorums::service(codec = "postcard")]
trait Control {
    #[quorumcall]
    async fn start(&self, ctx: &ServerContext, groups: u64) -> Result<(), Status>;
    /// Initializes this node's share of the groups, which is every third one.
    #[quorumcall]
    async fn lead(&self, ctx: &ServerContext, addresses: Vec<String>) -> Result<(), Status>;
    async fn terms(&self, ctx: &ServerContext, request: ()) -> Result<Vec<u64>, Status>;
    async fn expect_snapshot(&self, ctx: &ServerContext, group: GroupId) -> Result<(), Status>;
    /// Sends a snapshot, and returns its duration and the latency of the slowest concurrent write from
    /// another group to the same peer.
    async fn send_snapshot(
        &self,
        ctx: &ServerContext,
        to: (GroupId, Vec<String>),
    ) -> Result<(Duration, Duration), Status>;
    async fn has_snapshot(&self, ctx: &ServerContext, group: GroupId) -> Result<bool, Status>;
}

struct Process {
    id: u64,
    groups: Groups,
    replicas: Mutex<Arc<[Replica]>>,
    learner: Mutex<Store>,
}

impl Process {
    fn replicas(&self) -> Arc<[Replica]> {
        self.replicas.lock().unwrap().clone()
    }

    async fn replica(&self, group: GroupId, store: Store) -> Replica {
        Replica::start(&self.groups, group, self.id, config(), store).await
    }
}

impl Control for Process {
    async fn start(&self, _: &ServerContext, groups: u64) -> Result<(), Status> {
        let replicas = join_all((0..groups).map(|group| self.replica(group, Store::default()))).await;
        *self.replicas.lock().unwrap() = replicas.into();
        Ok(())
    }

    async fn lead(&self, _: &ServerContext, addresses: Vec<String>) -> Result<(), Status> {
        let members = || (1..).zip(addresses.iter().map(BasicNode::new));
        let replicas = self.replicas();
        let to_lead = replicas.iter().skip(self.id as usize - 1).step_by(3);
        join_all(to_lead.map(|replica| replica.lead(members()))).await;
        Ok(())
    }

    async fn terms(&self, _: &ServerContext, (): ()) -> Result<Vec<u64>, Status> {
        let replicas = self.replicas();
        // A stopped replica would also keep its term, so check that every replica is still running.
        join_all(
            replicas.iter().map(|replica| async { assert!(replica.raft.is_initialized().await.unwrap()) }),
        )
        .await;
        Ok(replicas.iter().map(Replica::term).collect())
    }

    async fn expect_snapshot(&self, _: &ServerContext, group: GroupId) -> Result<(), Status> {
        let store = self.replica(group, Store::default()).await.store;
        *self.learner.lock().unwrap() = store;
        Ok(())
    }

    async fn send_snapshot(
        &self,
        _: &ServerContext,
        (group, addresses): (GroupId, Vec<String>),
    ) -> Result<(Duration, Duration), Status> {
        let value = tokio::task::spawn_blocking(|| pattern(SNAPSHOT_SIZE)).await.unwrap();
        let leader = self.replica(group, Store::with_value(value)).await;
        let other = self.replicas()[0].clone();
        leader.lead_compacted(BasicNode::new(&addresses[0])).await;

        let begun = Instant::now();
        let mut slowest = Duration::ZERO;
        let added = leader.raft.add_learner(2, BasicNode::new(&addresses[1]), false).await.unwrap();
        let writes = async {
            loop {
                let written = Instant::now();
                let index = other.write("beside").await;
                other.replicated(2, index).await;
                slowest = slowest.max(written.elapsed());
                sleep(10 * MS).await;
            }
        };
        tokio::select! {
            () = leader.replicated(2, added.log_id.index) => {}
            () = writes => {}
        }
        let took = begun.elapsed();

        self.groups.remove(group).unwrap().shutdown().await.unwrap();
        Ok((took, slowest))
    }

    async fn has_snapshot(&self, _: &ServerContext, group: GroupId) -> Result<bool, Status> {
        self.groups.remove(group).unwrap().shutdown().await.unwrap();
        let store = std::mem::take(&mut *self.learner.lock().unwrap());
        Ok(tokio::task::spawn_blocking(move || store.value() == pattern(SNAPSHOT_SIZE)).await.unwrap())
    }
}

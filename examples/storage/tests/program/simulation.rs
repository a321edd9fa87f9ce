//! Simulations that check that each key is linearizable despite node, disk and link failures, and during
//! membership changes.
//!
//! Set `GORUMS_SEEDS=2000` to run that many seeds, or `GORUMS_SEED=17` to run a single one. A seed is
//! reproducible only with `RUSTFLAGS="--cfg tokio_unstable"`, because the nodes wait on `watch` channels.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ::common::monitor::Monitor;
use ::common::testing::model::{Answer, History, Op, Register, text};
use ::common::testing::{Disk as TestDisk, MachineFaults, report};
use gorums::membership::{Change, Members, View};
use gorums::testing::sim::{
    Host, Nemesis, Result, Sim, Simulation, Workload, chance, count, elapsed, random, reached,
};
use gorums::{Configuration, Next, NodeId, Quorum, Server, ServerCall};
use storage::{Disk, Node, Options, Store};
use tokio::time::sleep;

use crate::operation::{get, set};
use crate::world::{MS, SECOND};

const INITIAL_MEMBERS: usize = 3;
const NODES: u64 = 6;
const CLIENTS: u64 = 5;
const KEYS: u64 = 8;
/// The time by which the initial members are ready.
const BEGUN: Duration = Duration::from_millis(300);
/// The time after which all faults are healed.
const HEALED: Duration = Duration::from_millis(700);

#[test]
fn every_key_is_linearizable() {
    let totals = Simulation::new().seeds(5).latency(Duration::ZERO..=MS).run(async |sim| {
        let history = sim.history();
        (1..=NODES).for_each(|id| drop(Machine::start(&sim, id)));
        sleep(BEGUN).await;

        sim.client("operator", async |host| change_members(&Members::new(initial_members(&host)?)).await);
        for number in 1..=CLIENTS {
            let history = history.clone();
            let has_scans = sim.seed().is_multiple_of(2);
            sim.client(format!("client{number}"), async move |host| {
                client(&host, number, has_scans, &history).await
            });
        }

        let nemesis = Nemesis::during(HEALED.saturating_sub(BEGUN)).longest(80 * MS);
        sim.nemesis(if sim.seed().is_multiple_of(3) { nemesis.mostly_bursts() } else { nemesis }).await;

        sim.join_clients().await;
        count("operations", history.returned() as u64);
    });

    let seeds = totals.seeds();
    assert!(totals.count("operations") > 30 * seeds, "too few operations: {totals}");
    assert!(totals.count("changes") > seeds, "too few membership changes: {totals}");
}

#[test]
fn store_tolerates_one_failed_node() {
    let workload = || workload().clients(3).nemesis(Nemesis::during(2 * SECOND)).tolerates(1);
    Simulation::new().explore().seeds(2).run(async move |sim| run_workload(&sim, workload()).await);
}

/// A node whose disk returns errors or damages its data may stop, but must not harm the others.
#[test]
fn every_key_is_linearizable_with_one_faulty_disk() {
    let workload = || workload().nemesis(Nemesis::during(3 * SECOND).faulty_disks(1));
    Simulation::new().seeds(3).run(async move |sim| run_workload(&sim, workload()).await);
}

fn workload() -> Workload<Register> {
    Workload::new()
        .read(|_| (random(0..2), Op::Get))
        .write(|number| (random(0..2), Op::Set(Some(number))))
        .write(|_| (random(0..2), Op::Set(None)))
}

async fn run_workload(sim: &Sim, workload: Workload<Register>) {
    (1..=3).for_each(|id| drop(Machine::start(sim, id)));
    sleep(SECOND).await;

    sim.workload(workload, async |client| {
        let nodes = client.host().configuration().connect_lazy()?;
        let store = Store::numbered(Members::new(nodes), u64::from(client.id()) << 32);

        let execute = async |(key, op): (u64, Op)| match op {
            Op::Get => store.get(key.to_string()).await.map(Answer::found),
            Op::Set(Some(value)) => store.put(key.to_string(), text(value)).await.map(|()| Answer::Done),
            _ => store.delete(key.to_string()).await.map(|()| Answer::Done),
        };
        client.run(async |op| execute(op).await.map_err(Box::new)).await
    })
    .await;
}

/// One node's disk is wiped, fails, fills up or hangs, or its monotonic clock jumps (the store never reads
/// the wall clock). No write may be lost, and no operation may fail.
#[test]
fn one_faulty_disk_does_not_affect_clients() {
    let totals = Simulation::new().seeds(5).run(async |sim| {
        let nodes = [1, 2, 3].map(|id| Machine::start(&sim, id));
        let history = sim.history();
        let (victim, machine) = nodes[random(0..3) as usize].clone();
        sleep(SECOND).await;

        sim.client("client", async move |host| {
            let store = Store::numbered(Members::new(founders_with_timeout(&host, SECOND)?), 1 << 32);
            for value in (0..).take_while(|_| elapsed() < 5 * SECOND) {
                set(&history, &store, random(0..3), chance(0.9).then_some(value)).await?;
                get(&history, &store, random(0..3)).await?;
                sleep(40 * MS).await;
            }

            for key in 0..3 {
                get(&history, &store, key).await?;
            }
            Ok(())
        });

        let faults = MachineFaults::new(move |_| machine.monitor.borrow().clone());
        sleep(Duration::from_millis(random(0..400))).await;
        faults.run(&sim, &victim, 1_200 * MS, 2 * SECOND).await;
    });
    report("bad disks", &totals.to_string());
}

/// The power fails during one of a new database's first syncs, and again while the next start is repairing
/// the file.
#[test]
fn database_opens_after_power_loss_during_creation() {
    Simulation::new().seeds(30).must_reach(["an unfinished file"]).run(async |_| {
        let disk = TestDisk::new();
        let id = NodeId::new(1).unwrap();

        for _ in 0..2 {
            disk.fail_after_syncs(random(0..3));
            drop(Disk::on(disk.backend(), id));
            disk.lose_power();
            count("an unfinished file", (disk.bytes().first() == Some(&0)).into());
        }

        Disk::on(disk.backend(), id).unwrap();
    });
}

/// With only two members, every call during a replacement needs the joining node.
#[test]
fn calls_succeed_after_membership_change_fails_before_copying() {
    Simulation::new().seeds(1).run(async |sim| {
        let [.., (_, joiner)] = [1, 2, 3, 4].map(|id| Machine::start(&sim, id));
        sleep(SECOND).await;

        sim.client("client", async move |host| {
            let store = Store::numbered(Members::new(initial_members(&host)?), 1 << 32);
            store.members().change(Change::leave(3), 5 * SECOND).await?;

            joiner.rejects_copies.store(true, Relaxed);
            store.members().change(Change::replace(1, 4, "node4:9000"), 60 * SECOND).await.unwrap_err();
            joiner.rejects_copies.store(false, Relaxed);

            sleep(15 * SECOND).await;
            store.put("key", "value").await?;
            assert!(store.members().view().is_changing());
            Ok(())
        });
        sim.join_clients().await;
    });
}

/// The state of a node that survives restarts.
#[derive(Default)]
struct Machine {
    monitor: RefCell<Option<Monitor>>,
    rejects_copies: Arc<AtomicBool>,
    /// Whether the operator has run `init`, which is not repeated if the disk is lost.
    is_initialized: Cell<bool>,
    /// Whether an earlier process has stopped because the disk had dropped writes.
    has_gone_back_in_time: Cell<bool>,
}

impl Machine {
    fn start(sim: &Sim, id: u64) -> (Host, Rc<Self>) {
        let machine = Rc::new(Self::default());
        let shared = machine.clone();
        let host = sim.node(id as u32, async move |host| shared.serve(&host).await);
        (host, machine)
    }

    /// Runs the node until it fails. A node that is not an initial member waits to be added to the store.
    async fn serve(&self, host: &Host) -> Result {
        let id = host.id();
        let disk = Disk::on(TestDisk::of(host, "storage").checked_backend(), id)?;
        if !self.is_initialized.get() {
            disk.init()?;
            self.is_initialized.set(true);
        }

        let first_view = View::first(host.nodes().into_iter().take(INITIAL_MEMBERS));
        let first_view = if id.get() as usize <= INITIAL_MEMBERS { first_view } else { View::default() };
        let options = Options { forget_every: 310 * MS, ..Options::default() };
        let (node, services) = match Node::start(id, disk, initial_members(host)?, &first_view, options) {
            Ok(started) => started,
            Err(status) => return self.exit(host, status.message()),
        };
        self.monitor.replace(Some(node.monitor().clone()));

        let rejects_copies = self.rejects_copies.clone();
        let disturb = move |call: ServerCall, next| {
            let is_rejected = call.method() == "storage.Registers.CatchUp" && rejects_copies.load(Relaxed);
            async move {
                if is_rejected { Err(gorums::Status::internal("no copy")) } else { delay(call, next).await }
            }
        };

        tokio::select! {
            biased;
            reason = node.failed() => self.exit(host, &reason),
            served = host.serve(Server::builder().interceptor(disturb).add_service(services)) => served,
        }
    }

    /// Ends a node's process. Only a lost disk may cause that, or a disk fault, for which the simulator accepts
    /// an error.
    fn exit(&self, host: &Host, reason: &str) -> Result {
        reached("a node exits");

        // Damage can undo the last commit. The node then refuses every later start, without reading the damaged
        // byte again, so the simulator can attribute only the first of these exits to the disk.
        let is_repeated =
            reason.contains("has gone back in time") && self.has_gone_back_in_time.replace(true);
        if !is_repeated && !reason.contains("has lost its disk") {
            return Err(reason.into());
        }

        host.crash();
        Ok(())
    }
}

/// Delays requests at random, so that many writes overtake each other and reach some nodes long before
/// others.
async fn delay(call: ServerCall, next: Next) -> std::result::Result<gorums::Reply, gorums::Status> {
    let is_slow = call.method() == "storage.Registers.Write" && chance(0.5);
    let ms = if is_slow { random(5..50) } else { random(0..4) };
    if ms > 0 && (BEGUN..HEALED).contains(&elapsed()) {
        sleep(Duration::from_millis(ms)).await;
    }
    next.run(call).await
}

fn initial_members(host: &Host) -> Result<Configuration> {
    founders_with_timeout(host, 300 * MS)
}

fn founders_with_timeout(host: &Host, timeout: Duration) -> Result<Configuration> {
    let initial_members = Configuration::builder()
        .node_map(host.nodes().into_iter().take(INITIAL_MEMBERS))
        .connector(host.clone());
    Ok(initial_members.connect_timeout(100 * MS).keepalive(SECOND, SECOND).timeout(timeout).connect_lazy()?)
}

/// Runs random operations until all faults are healed. A scan detects a lost write on any key, but it also
/// repairs every key. If `has_scans` is false, the client uses only two keys, so that ordinary reads are
/// likely to detect a lost write.
async fn client(host: &Host, number: u64, has_scans: bool, history: &History) -> Result {
    let mut store = Store::numbered(Members::new(initial_members(host)?), number << 32);
    for step in (1..).take_while(|_| elapsed() < HEALED) {
        if chance(0.05) {
            // Switch to a new client that knows the same nodes but not the epoch.
            store = Store::numbered(Members::new(store.members().configuration()), number << 32 | step << 16);
        }

        // Half of the clients request a write quorum below a majority, which must not break linearizability.
        store = store.write_quorum(if number.is_multiple_of(2) { Quorum::First } else { Quorum::Majority });

        let key = random(0..if has_scans { KEYS } else { 2 });
        // Failures are recorded in the history.
        let _ = match random(0..100) {
            ..30 if has_scans => scan(history, &store).await,
            ..65 => get(history, &store, key).await,
            choice => set(history, &store, key, (choice < 97).then_some(number * 10_000 + step)).await,
        };
        sleep(Duration::from_millis(random(0..3))).await;
    }

    // The nodes may need some time to recover after the faults end.
    while let Err(error) = get(history, &store, 0).await {
        assert!(elapsed() < 30 * SECOND, "reads still fail after the faults have ended: {error}");
        sleep(10 * MS).await;
    }
    store.close().await;
    Ok(())
}

/// Records a scan as a read of each key.
async fn scan(history: &History, store: &Store) -> std::result::Result<(), storage::Error> {
    let reads: Vec<_> = (0..KEYS).map(|key| (key.to_string(), history.invoke((key, Op::Get)))).collect();
    let page = store.scan("", "").await;

    for (key, read) in reads {
        match &page {
            Ok(page) => {
                let entry = page.entries.iter().find(|entry| entry.0 == key);
                read.returned(Answer::found(entry.map(|(_, value)| value.clone())));
            }
            Err(error) => read.failed(error),
        }
    }
    page.map(drop)
}

/// Adds, removes and replaces members, one change at a time, and undoes some of the changes that fail or time
/// out.
async fn change_members(members: &Members) -> Result {
    let address = |id| format!("node{id}:9000");
    while elapsed() < HEALED {
        let _ = members.refresh().await;
        let ids: Vec<_> = members.view().members().map(|(id, _)| id.get()).collect();
        let old = ids[random(0..ids.len() as u64) as usize];
        let new = random(1..=NODES) as u32;

        let change = match ids.len() {
            4.. => Change::leave(old),
            3 if chance(0.2) => Change::leave(old),
            _ if ids.contains(&new) => {
                sleep(MS).await;
                continue;
            }
            3 if chance(0.8) => Change::replace(old, new, address(new)),
            _ => Change::join(new, address(new)),
        };

        if members.change(change, Duration::from_millis(random(50..200))).await.is_ok() {
            reached("changes");
        } else if chance(0.5) {
            let _ = members.change(Change::replace(new, old, address(old)), 200 * MS).await;
        }
        sleep(MS).await;
    }
    Ok(())
}

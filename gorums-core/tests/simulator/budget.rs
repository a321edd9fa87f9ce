//! Tests for fault budgets (`Nemesis::max_down`) and lost disks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use gorums::testing::sim::{self, Failure, Host, Nemesis, Report, Simulation, Workload};
use gorums::{Node, Server, ServerContext, Status};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{OneCopy, Op, Value};
use crate::{MS, SECOND, run_once};

/// A diskless register on a primary and a backup. After a crash, a node fetches the value from the other
/// node.
#[gorums_macros::service(package = "test")]
trait Mirror {
    /// Writes `number`, or reads the register if `number` is 0.
    #[rpc]
    async fn execute(&self, ctx: &ServerContext, number: u64) -> Result<u64, Status>;
    #[rpc(idempotent)]
    async fn copy(&self, ctx: &ServerContext, value: Value) -> Result<(), Status>;
    #[rpc(idempotent)]
    async fn fetch(&self, ctx: &ServerContext, request: ()) -> Result<Value, Status>;
}

struct Replica {
    other: Node,
    /// Stays locked during a write, so that a recovering backup cannot miss the write.
    value: Mutex<Value>,
}

impl Mirror for Replica {
    async fn execute(&self, _: &ServerContext, number: u64) -> Result<u64, Status> {
        let mut value = self.value.lock().await;
        if number > 0 {
            // Use the time as the version, so that writes stay ordered across restarts.
            let new = Value { version: sim::elapsed().as_millis() as u64, number };
            self.other.copy(new.clone()).await.map_err(|_| Status::unknown("the backup may have it"))?;
            *value = new;
        }
        Ok(value.number)
    }

    async fn copy(&self, _: &ServerContext, new: Value) -> Result<(), Status> {
        let mut value = self.value.lock().await;
        if new.version > value.version {
            *value = new;
        }
        Ok(())
    }

    async fn fetch(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
        Ok(self.value.lock().await.clone())
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Recovery {
    Correct,
    /// A node starts empty if it cannot reach the other node.
    GivesUp,
    /// A node recovers, but never calls `Host::recovered`.
    Silent,
}

/// How many nodes may be down or recovering at the same time.
#[derive(Clone, Copy)]
enum Budget {
    OneNode,
    Unlimited,
}

/// Fetches the value from the other node after a crash.
async fn recover_value(other: &Node, recovery: Recovery) -> Value {
    loop {
        match other.fetch(()).await {
            Ok(value) => return value,
            Err(_) if recovery == Recovery::GivesUp => return Value::default(),
            Err(_) => sleep(20 * MS).await,
        }
    }
}

async fn run_replica(host: Host, recovery: Recovery) -> sim::Result {
    let nodes = host.configuration().timeout(200 * MS).connect_lazy()?;
    let other = nodes.node(3 - host.id().get()).unwrap().clone();

    let value = if host.starts() > 1 { recover_value(&other, recovery).await } else { Value::default() };
    if recovery != Recovery::Silent {
        host.recovered();
    }

    let replica = Replica { other, value: value.into() };
    host.serve(Server::builder().add_service(MirrorServer::new(replica))).await
}

fn test_mirror(simulation: Simulation, budget: Budget, recovery: Recovery) -> Result<Report, Failure> {
    simulation.shrink(false).try_run(async move |sim| {
        for id in 1..=2 {
            sim.node(id, async move |host| run_replica(host, recovery).await);
        }

        let workload = Workload::<OneCopy>::new().read(|_| Op::Read).write(Op::Write).clients(2);
        let nemesis = Nemesis::during(3 * SECOND);
        let nemesis = match budget {
            Budget::OneNode => nemesis.max_down(1),
            Budget::Unlimited => nemesis,
        };

        sim.workload(workload.nemesis(nemesis).recovery_time(10 * SECOND), async |client| {
            let nodes = client.host().configuration().timeout(300 * MS).connect_lazy()?;
            let primary = nodes.node(1).unwrap();
            let execute = async |op: Op| {
                let number = if let Op::Write(number) = op { number } else { 0 };
                primary.execute(number).await
            };
            client.run(execute).await
        })
        .await;
    })
}

#[test]
fn diskless_protocol_passes_only_within_its_budget() {
    test_mirror(Simulation::new().seeds(8).check_repeats(), Budget::OneNode, Recovery::Correct).unwrap();

    let simulation = Simulation::new().fixed_seeds(1..21);
    let failure = test_mirror(simulation, Budget::Unlimited, Recovery::Correct).unwrap_err();
    assert!(failure.reason().contains("has not recovered within"), "{failure}");
}

#[test]
fn recovery_bug_is_found_within_the_budget() {
    let simulation = Simulation::new().fixed_seeds(1..51);
    let failure = test_mirror(simulation, Budget::OneNode, Recovery::GivesUp).unwrap_err();
    assert!(failure.reason().contains("not linearizable"), "{failure}");
}

#[test]
fn sweep_fails_if_no_node_reports_its_recovery() {
    let simulation = Simulation::new().fixed_seeds(1..5);
    let failure = test_mirror(simulation, Budget::OneNode, Recovery::Silent).unwrap_err();
    assert!(failure.reason().contains("call `Host::recovered`"), "{failure}");
}

#[test]
fn disks_are_lost_only_on_request_and_within_the_budget() {
    let reached_states = |configure: fn(Nemesis) -> Nemesis| {
        let report = Simulation::new().fixed_seeds(1..5).run(async move |sim| {
            let unready = Rc::new(RefCell::new(BTreeSet::new()));
            for id in 1..=5 {
                let unready = unready.clone();
                sim.node(id, async move |host| {
                    let file = host.file("mark");
                    if host.starts() > 1 {
                        sim::reached(if file.size()? == 0 { "lost" } else { "kept" });
                        unready.borrow_mut().insert(id);
                        sim::reached(&format!("{} at once", unready.borrow().len()));
                    }

                    file.replace(b"x")?;
                    file.sync_blocking()?;
                    sleep(100 * MS).await;

                    unready.borrow_mut().remove(&id);
                    host.recovered();
                    std::future::pending().await
                });
            }

            sleep(MS).await;
            sim.nemesis(configure(Nemesis::during(8 * SECOND).mostly_bursts())).await;

            assert!(sim::elapsed() <= 8 * SECOND + MS);
            assert!(sim.hosts().iter().all(Host::is_up));
        });

        let states = ["lost", "kept", "2 at once", "3 at once"];
        states.into_iter().filter(|state| report.count(state) > 0).collect::<Vec<_>>()
    };

    assert_eq!(reached_states(|nemesis| nemesis), ["kept", "2 at once", "3 at once"]);
    assert_eq!(reached_states(|nemesis| nemesis.max_down(2)), ["kept", "2 at once"]);
    assert_eq!(reached_states(Nemesis::lose_disks), ["lost", "kept"]);
    assert_eq!(reached_states(|nemesis| nemesis.max_down(2).lose_disks()), ["lost", "kept", "2 at once"]);
}

#[test]
fn lose_disk_crashes_the_host_and_empties_its_files() {
    run_once(async |sim| {
        let node = idle_node(&sim, 1);
        let file = node.file("log");
        file.append(b"synced").unwrap();
        file.sync().await.unwrap();

        node.lose_disk();

        assert!(!node.is_up());
        assert!(file.read().is_err());
        assert_eq!(node.file("log").size().unwrap(), 0);
        assert_eq!(file.reopen().size().unwrap(), 0);
    });
}

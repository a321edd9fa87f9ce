//! Tests for fault budgets (`Nemesis::max_down`) and lost disks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use gorums::testing::sim::{self, Failure, File, Host, Nemesis, Report, Simulation, Workload};
use gorums::{Node, Server, ServerContext, Status};
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{OneCopy, Op, Value};
use crate::{MS, SECOND, once};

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

async fn run_replica(host: Host, recovery: Recovery) -> sim::Result {
    let nodes = host.configuration().timeout(200 * MS).connect_lazy()?;
    let (other, mut value) = (nodes.node(3 - host.id().get()).unwrap().clone(), Value::default());
    while host.starts() > 1 {
        match other.fetch(()).await {
            Ok(fetched) => value = fetched,
            Err(_) if recovery == Recovery::GivesUp => {}
            Err(_) => {
                sleep(20 * MS).await;
                continue;
            }
        }
        break;
    }
    if recovery != Recovery::Silent {
        host.recovered();
    }

    host.serve(Server::builder().add_service(MirrorServer::new(Replica { other, value: value.into() }))).await
}

fn test_mirror(simulation: Simulation, has_budget: bool, recovery: Recovery) -> Result<Report, Failure> {
    simulation.shrink(false).try_run(async move |sim| {
        for id in 1..=2 {
            sim.node(id, async move |host| run_replica(host, recovery).await);
        }

        let workload = Workload::<OneCopy>::new().read(|_| Op::Read).write(Op::Write).clients(2);
        let nemesis = Nemesis::during(3 * SECOND);
        let nemesis = if has_budget { nemesis.max_down(1) } else { nemesis };

        sim.workload(workload.nemesis(nemesis).recovery_time(10 * SECOND), async |client| {
            let nodes = client.host().configuration().timeout(300 * MS).connect_lazy()?;
            let primary = nodes.node(1).unwrap();
            client
                .run(async |op| primary.execute(if let Op::Write(number) = op { number } else { 0 }).await)
                .await
        })
        .await;
    })
}

#[test]
fn a_protocol_without_disks_passes_only_within_its_budget() {
    test_mirror(Simulation::new().seeds(8).check_repeats(), true, Recovery::Correct).unwrap();
    let failure = test_mirror(Simulation::new().fixed_seeds(1..21), false, Recovery::Correct).unwrap_err();
    assert!(failure.reason().contains("has not recovered within"), "{failure}");
}

#[test]
fn a_bug_of_recovery_is_found_within_the_budget() {
    let failure = test_mirror(Simulation::new().fixed_seeds(1..51), true, Recovery::GivesUp).unwrap_err();
    assert!(failure.reason().contains("not linearizable"), "{failure}");
}

#[test]
fn a_program_that_never_reports_its_recovery_fails_the_sweep() {
    let failure = test_mirror(Simulation::new().fixed_seeds(1..5), true, Recovery::Silent).unwrap_err();
    assert!(failure.reason().contains("call `Host::recovered`"), "{failure}");
}

#[test]
fn disks_are_lost_only_on_request_and_within_the_budget() {
    let count = |nemesis: fn(Nemesis) -> Nemesis| {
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
            sim.nemesis(nemesis(Nemesis::during(8 * SECOND).mostly_bursts())).await;
            assert!(sim::elapsed() <= 8 * SECOND + MS && sim.hosts().iter().all(Host::is_up));
        });

        ["lost", "kept", "2 at once", "3 at once"].map(|state| report.count(state) > 0)
    };

    assert_eq!(count(|nemesis| nemesis), [false, true, true, true]);
    assert_eq!(count(|nemesis| nemesis.max_down(2)), [false, true, true, false]);
    assert_eq!(count(Nemesis::lose_disks), [true, true, false, false]);
    assert_eq!(count(|nemesis| nemesis.max_down(2).lose_disks()), [true, true, true, false]);
}

#[test]
fn a_script_loses_a_disk() {
    once(async |sim| {
        let node = idle_node(&sim, 1);
        let file = node.file("log");
        file.append(b"synced").unwrap();
        file.sync().await.unwrap();

        node.lose_disk();

        assert!(!node.is_up() && file.read().is_err());
        assert_eq!(
            [node.file("log"), file.reopen()].iter().map(File::size).map(Result::unwrap).sum::<u64>(),
            0
        );
    });
}

//! Tests that heartbeats and a slow start do not keep the explorer from testing a service's operations.

use std::time::Duration;

use gorums::Server;
use gorums::testing::sim::{self, Nemesis, Report, Sim, Simulation, Workload};
use tokio::time::sleep;

use crate::exploration::RunKinds;
use crate::register::{Bug, Disk, OneCopy, Op, RegisterServer, execute};
use crate::{MS, SECOND};

const FAULTY_TIME: Duration = Duration::from_secs(3);

const RUNS: &str = "exploring runs";
const OPERATIONS: &str = "operations before the calm phase of an exploring run";
const HELD: &str = "requests from clients that the explorer held";

#[gorums_macros::service(package = "test")]
trait Gossip {
    #[multicast]
    async fn heartbeat(&self, number: u64);
}

impl Gossip for () {
    async fn heartbeat(&self, _: u64) {}
}

#[derive(Clone, Copy, Default)]
struct Options {
    has_heartbeats: bool,
    /// When the clients of an exploring run begin.
    start: Duration,
}

/// Adds a register node. Its heartbeats differ in both content and interval, as real ones do.
fn add_node(sim: &Sim, id: u32, has_heartbeats: bool) {
    let disk = Disk::default();
    sim.node(id, async move |host| {
        if has_heartbeats {
            let others = host.configuration().connect_lazy()?.without([id]);
            tokio::spawn(async move {
                for number in 0.. {
                    sleep(MS * sim::random(30..50) as u32).await;
                    drop(others.heartbeat(number).send());
                }
            });
        }

        let server = Server::builder().add_service(RegisterServer::new(disk.clone()));
        host.serve(server.add_service(GossipServer::new(()))).await
    });
}

/// Explores a register on five nodes, and counts what the exploring runs did.
fn sweep(simulation: Simulation, options: Options) -> Report {
    let kinds = RunKinds::default();
    simulation.explore().run(async move |sim| {
        let is_exploring = kinds.is_exploring(&sim);
        for id in 1..=5 {
            add_node(&sim, id, options.has_heartbeats);
        }

        let start = if is_exploring { options.start } else { Duration::ZERO };
        let workload = Workload::<OneCopy>::new().read(|_| Op::Read).write(Op::Write);
        sim.workload(workload.nemesis(Nemesis::during(FAULTY_TIME)), async move |client| {
            let nodes = client.host().configuration().timeout(400 * MS).connect_lazy()?;
            sleep(start).await;
            client.run(async |op| execute(&nodes, op, Bug::None).await).await
        })
        .await;

        if is_exploring {
            count_events(&sim.trace().to_string());
        }
    })
}

fn count_events(trace: &str) {
    let (explored, _) = trace.split_once("the calm phase begins").unwrap();
    let lines = explored.lines().map(|line| line.split_once("  client").map_or("", |(_, rest)| rest));

    sim::reached(RUNS);
    for line in lines {
        sim::count(OPERATIONS, line.contains(" begins ").into());
        sim::count(HELD, line.contains("held by fault").into());
    }
}

#[test]
fn heartbeats_do_not_draw_the_faults_away_from_operations() {
    let [quiet, busy] = [false, true].map(|has_heartbeats| {
        let options = Options { has_heartbeats, ..Options::default() };
        let report = sweep(Simulation::new().fixed_seeds(1..9), options);
        report.count(HELD) * 100 / report.count(OPERATIONS)
    });

    assert!(
        busy * 3 >= quiet * 2,
        "held requests per 100 operations: {busy} with heartbeats, {quiet} without"
    );
}

#[test]
fn heartbeats_do_not_end_a_run_before_slow_clients_start() {
    let options = Options { has_heartbeats: true, start: 2 * SECOND };

    let report = sweep(Simulation::new().fixed_seeds(1..3), options);

    assert!(report.count(OPERATIONS) >= 10 * report.count(RUNS), "{report}");
    assert_eq!(report.warnings(), [""; 0]);
}

#[test]
fn sweep_warns_if_its_exploring_runs_had_no_operation() {
    let options = Options { has_heartbeats: true, start: 2 * FAULTY_TIME };

    let report = sweep(Simulation::new().fixed_seeds(1..2), options);

    let warnings = report.warnings().concat();
    assert!(warnings.contains("no operation succeeded before the calm phase"), "{report}");
}

#[test]
fn plans_with_heartbeats_replay_exactly() {
    let options = Options { has_heartbeats: true, ..Options::default() };
    sweep(Simulation::new().seeds(2).check_repeats(), options);
}

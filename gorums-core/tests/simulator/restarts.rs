//! Tests for `Workload::tolerates_client_restarts`, which restarts a client during each outage and requires
//! it to make progress.

use std::cell::RefCell;
use std::process::Command;

use gorums::testing::sim::{self, Model, Sim, Simulation, Workload};
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{Bug, OneCopy, Op, add_node, execute};
use crate::tiers::{crashes, run_gated, short_nemesis, workload};
use crate::{MS, SECOND, one_seed};

#[derive(Clone, Copy)]
enum Setup {
    Lazy,
    /// Retries until it is connected to every node.
    NeedsAllNodes,
}

async fn run_register(sim: &Sim, workload: Workload<OneCopy>, setup: Setup) {
    for id in 1..=3 {
        add_node(sim, id, Bug::None);
    }

    sim.workload(workload, async move |client| {
        let nodes = loop {
            let builder = client.host().configuration();
            match setup {
                Setup::Lazy => break builder.connect_lazy()?,
                Setup::NeedsAllNodes => match builder.connect().await {
                    Ok(nodes) => break nodes,
                    Err(_) => sleep(200 * MS).await,
                },
            }
        };
        client.run(async |op| execute(&nodes, op, Bug::None).await).await
    })
    .await;
}

fn add_idle_nodes(sim: &Sim) {
    for id in 1..=2 {
        idle_node(sim, id);
    }
}

#[test]
fn correct_register_passes() {
    let report = Simulation::new().seeds(3).run(async |sim| {
        let workload = workload(short_nemesis().crash_clients()).tolerates_client_restarts();
        run_register(&sim, workload, Setup::Lazy).await;
    });

    let expected = format!("a restarted client made progress in {} outages", 3 * report.seeds());
    assert!(report.to_string().contains(&expected), "{report}");
}

#[test]
fn report_says_when_no_client_had_to_start_during_an_outage() {
    let report = one_seed().run(async |sim| {
        run_register(&sim, workload(crashes().crash_clients()), Setup::NeedsAllNodes).await;
    });

    assert!(report.to_string().contains("no client had to start during an outage"), "{report}");
}

#[test]
fn client_that_needs_all_nodes_is_reported_shrunk_and_replayed() {
    const NAME: &str = "restarts::client_that_needs_all_nodes_is_reported_shrunk_and_replayed";
    let result = one_seed().try_run(async |sim| {
        run_register(&sim, workload(crashes()).tolerates_client_restarts(), Setup::NeedsAllNodes).await;
    });

    let failure = result.unwrap_err();
    let outcome = format!("{} {:?}", failure.trace().fingerprint(), failure.faults());
    if std::env::var_os("GORUMS_FAULTS").is_some() {
        return eprintln!("{outcome}");
    }
    eprintln!("{failure}");

    let [outage, restart] = failure.faults() else { panic!("expected two faults") };
    let node = &outage[outage.find("node").unwrap()..][.."node1".len()];
    let expected = format!(
        "a restarted client made no progress within 20s during an outage of {node}. These operations are \
         stuck:\n  client1 is stuck before `Client::run`; it has not sent any requests; it cannot connect to \
         {node}:9000\n"
    );
    assert!(failure.reason().starts_with(&expected));
    assert!(restart.ends_with("client1 restarts"));

    let variables = failure.command().unwrap().split(' ').take(2).filter_map(|word| word.split_once('='));
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--nocapture", "--exact", NAME]).envs(variables).output().unwrap();
    assert!(String::from_utf8(output.stderr).unwrap().contains(&outcome));
}

#[test]
fn progress_of_other_clients_does_not_hide_a_stuck_restarted_client() {
    let result = one_seed().shrink(false).try_run(async |sim| {
        add_idle_nodes(&sim);
        let workload = workload(crashes()).clients(6).tolerates_client_restarts();
        run_gated(&sim, workload, async |client, op| match op {
            Op::Write(_) if client.starts() > 1 => Err("no session".into()),
            _ => Ok(()),
        })
        .await;
    });

    let failure = result.unwrap_err();
    assert!(failure.reason().starts_with("a restarted client made no progress"), "{failure}");
    assert!(failure.reason().contains("client1 is still retrying Write"), "{failure}");
}

#[test]
fn interrupted_write_may_take_effect() {
    let simulation = Simulation::new().fixed_seeds(1..4).check_repeats().must_reach(["an interrupted write"]);
    simulation.run(async |sim| {
        add_idle_nodes(&sim);
        let register = RefCell::new(OneCopy::default());

        let workload = workload::<OneCopy>(crashes()).tolerates_client_restarts();
        let history = sim.workload(workload, async move |client| {
            let apply_then_wait = async |op| {
                let output = register.borrow_mut().apply(&op);
                sleep(SECOND / 2).await;
                sim::Result::Ok(output)
            };
            client.run(apply_then_wait).await
        });

        sim::count("an interrupted write", history.await.ambiguous() as u64);
    });
}

/// The restarted client's slow setup leaves time for only two operations, so the workload must give it one
/// read and one write.
#[test]
fn restarted_client_gets_the_whole_recovery_time() {
    Simulation::new().fixed_seeds(1..4).shrink(false).run(async |sim| {
        add_idle_nodes(&sim);
        let register = RefCell::new(OneCopy::default());

        sim.workload(workload::<OneCopy>(crashes()).tolerates_client_restarts(), async move |client| {
            let has_restarted = client.host().starts() > 1;
            if has_restarted {
                sleep(18 * SECOND).await;
            }
            let apply_slowly = async |op| {
                if has_restarted {
                    sleep(700 * MS).await;
                }
                sim::Result::Ok(register.borrow_mut().apply(&op))
            };
            client.run(apply_slowly).await
        })
        .await;
    });
}

#[test]
fn restarted_client_paused_by_the_script_does_not_fail_the_run() {
    one_seed().shrink(false).run(async |sim| {
        add_idle_nodes(&sim);
        let workload = workload(crashes()).tolerates_client_restarts();
        let slow = async |_: &sim::Host, _: &Op| {
            sleep(100 * MS).await;
            Ok(())
        };

        tokio::join!(biased; run_gated(&sim, workload, slow), async {
            let writer = sim.hosts().into_iter().find(|host| host.name() == "client1").unwrap();
            while writer.starts() == 1 {
                sleep(10 * MS).await;
            }
            writer.pause();
            sleep(22 * SECOND).await;
            writer.resume();
        });
    });
}

#[test]
fn reader_restarts_if_no_writer_is_running() {
    let report = one_seed().shrink(false).run(async |sim| {
        add_idle_nodes(&sim);
        let workload = workload(crashes()).tolerates_client_restarts();

        tokio::join!(biased; run_gated(&sim, workload, async |_, _| Ok(())), async {
            let writer = sim.hosts().into_iter().find(|host| host.name() == "client1").unwrap();
            writer.pause();
            sleep(20 * SECOND).await;
            writer.resume();
        });
    });

    assert!(report.to_string().contains("a restarted client made progress in 3 outages"), "{report}");
}

//! Tests for `Workload`: its progress checks, shrinking and choice of faults.

use std::cell::RefCell;
use std::process::Command;
use std::time::Duration;

use gorums::Server;
use gorums::testing::sim::{
    self, Failure, FaultKind, Host, Model, Nemesis, Report, Sim, Simulation, Workload,
};
use tokio::time::{Instant, sleep};

use crate::machines::idle_node;
use crate::register::{Bug, Disk, OneCopy, Op, RegisterClient, RegisterServer, add_node, execute};
use crate::{MS, SECOND, one_seed};

fn workload() -> Workload<OneCopy> {
    Workload::new().read(|_| Op::Read).write(Op::Write).nemesis(Nemesis::during(2 * SECOND))
}

/// Runs a workload against an in-memory register. Each operation first calls `gate`, and fails if `gate`
/// fails.
fn run_gated(
    gate: impl AsyncFn(&Op) -> sim::Result + Copy + Send + Sync + 'static,
) -> Result<Report, Failure> {
    one_seed().shrink(false).try_run(async move |sim| {
        idle_node(&sim, 1);
        let register = RefCell::new(OneCopy::default());
        sim.workload(workload(), async move |client| {
            client.run(async |op| gate(&op).await.map(|()| register.borrow_mut().apply(&op))).await
        })
        .await;
    })
}

#[track_caller]
fn assert_fails(result: Result<Report, Failure>, expected: &str) {
    let failure = result.unwrap_err();
    assert!(failure.reason().contains(expected), "{failure}");
}

#[test]
fn correct_register_passes_reproducibly_with_client_crashes() {
    let report = Simulation::new().seeds(2).check_repeats().run(async |sim| {
        for id in 1..=3 {
            add_node(&sim, id, Bug::None);
        }

        let nemesis = Nemesis::during(2 * SECOND).crash_clients();
        sim.workload(workload().nemesis(nemesis), async |client| {
            let nodes = client.host().configuration().connect_lazy()?;
            client.run(async |op| execute(&nodes, op, Bug::None).await).await
        })
        .await;
    });

    let summary = report.summary();
    assert!(summary.contains(" Read, "), "{summary}");
    assert!(summary.ends_with(" Write"), "{summary}");
    assert!(report.warnings().is_empty());
}

#[test]
fn each_kind_of_operation_must_succeed_after_the_faults() {
    let fail_if = |fails: bool| if fails { Err("refused".into()) } else { Ok(()) };

    run_gated(async |_| Ok(())).unwrap();

    let reads_fail = run_gated(async move |op| fail_if(matches!(op, Op::Read)));
    assert_fails(reads_fail, "is still retrying Read; last error: refused");

    let writes_fail = run_gated(async move |op| fail_if(matches!(op, Op::Write(_))));
    assert_fails(writes_fail, "client1 is still retrying Write");

    let never_recovers = run_gated(async move |_| fail_if(sim::elapsed() > SECOND));
    assert_fails(never_recovers, "has not recovered within 60s");

    let hangs = run_gated(async |_| std::future::pending().await);
    assert_fails(hangs, "client2 is still waiting for Read");

    let works_only_without_faults = run_gated(async move |_| fail_if(sim::elapsed() < 3 * SECOND));
    assert_fails(works_only_without_faults, "no operation returned while");
}

/// To save time, the simulator may fire timers up to 32 ms late on nodes that make no calls.
#[test]
fn passive_node_syncs_on_time_and_has_bounded_timer_delay() {
    one_seed().must_reach(["a sync"]).run(async |sim| {
        sim.node(1, async |host| {
            let file = host.file("log");
            loop {
                let start = Instant::now();
                sleep(Duration::from_millis(70)).await;
                let woken = Instant::now();
                file.sync().await?;

                assert!((70..=102).contains(&(woken - start).as_millis()), "slept {:?}", woken - start);
                assert!(woken.elapsed().as_millis() <= 15, "synced in {:?}", woken.elapsed());
                sim::reached("a sync");
            }
        });

        let register = RefCell::new(OneCopy::default());
        let no_faults = Nemesis::during(2 * SECOND).only([]);
        sim.workload(workload().nemesis(no_faults), async move |client| {
            client.run(async |op| sim::Result::Ok(register.borrow_mut().apply(&op))).await
        })
        .await;
    });
}

#[test]
fn client_program_must_call_run() {
    let result = one_seed().shrink(false).try_run(async |sim| {
        idle_node(&sim, 1);
        sim.workload(workload(), async |_| Ok(())).await;
    });
    assert_fails(result, "must await `Client::run`");
}

/// The script fails if node 1 restarts after the first second, so the failure needs one fault and no clients.
#[test]
fn shrinking_cuts_time_and_clients_and_is_reproducible() {
    const NAME: &str = "workloads::shrinking_cuts_time_and_clients_and_is_reproducible";

    let result = Simulation::new().fixed_seeds(1..21).try_run(async |sim| {
        sim.node(1, async |host| {
            assert!(host.starts() < 2 || sim::elapsed() < SECOND);
            std::future::pending().await
        });

        let register = RefCell::new(OneCopy::default());
        sim.workload(workload().nemesis(Nemesis::during(12 * SECOND)), async move |client| {
            client.run(async |op| sim::Result::Ok(register.borrow_mut().apply(&op))).await
        })
        .await;
    });

    let failure = result.unwrap_err();
    let outcome = format!("{} {:?}", failure.trace().fingerprint(), failure.faults());
    // In the child process, only print the outcome of the replay.
    if std::env::var_os("GORUMS_FAULTS").is_some() {
        return eprintln!("{outcome}");
    }

    let command = failure.command().unwrap();
    assert_eq!(failure.faults().len(), 1, "{failure}");
    assert!(command.contains(",ms="), "{failure}");
    assert!(!failure.trace().to_string().contains(" begins "), "{}", failure.trace());

    // Replay the failure with the two environment variables at the start of its command.
    let variables = command.split(' ').take(2).filter_map(|word| word.split_once('='));
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--nocapture", "--exact", NAME]).envs(variables).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains(&outcome), "expected {outcome} in the child's output: {stderr}");
}

/// Adds a node that periodically reads from the other nodes. It also writes a file that it never syncs.
pub fn add_polling_node(sim: &Sim, id: u32) -> Host {
    sim.node(id, async move |host| {
        host.file("log").append(b"x")?;

        let others = host.configuration().connect_lazy()?.without([id]);
        tokio::spawn(async move {
            loop {
                let _ = others.read(()).all().await;
                sleep(500 * MS).await;
            }
        });

        host.serve(Server::builder().add_service(RegisterServer::new(Disk::default()))).await
    })
}

#[test]
fn nodes_are_cut_off_in_turn_until_a_write_succeeds() {
    let simulation = Simulation::new().fixed_seeds(1..5).must_reach(["two turns"]).check_repeats();
    simulation.run(async |sim| {
        for id in 1..=3 {
            add_polling_node(&sim, id);
        }

        let nemesis = Nemesis::during(2 * SECOND).only([FaultKind::Hold]);
        sim.workload(workload().clients(1).nemesis(nemesis), async |client| {
            let nodes = client.host().configuration().connect_lazy()?;
            client.run(async |op| execute(&nodes, op, Bug::None).await).await
        })
        .await;

        let trace = sim.trace().to_string();
        let lines: Vec<_> =
            trace.lines().filter(|line| line.contains("** ") || line.contains(" ends ")).collect();

        // Nodes are cut off in turns. When a write returns, one node is reconnected and the next is cut off
        // at the same instant.
        let is_turn = |lines: &&[&str]| {
            let timestamp_len = 9;
            let is_same_instant = lines[0][..timestamp_len] == lines[2][..timestamp_len];
            is_same_instant
                && lines[0].contains("ends Write")
                && lines[1].ends_with("ends")
                && lines[2].ends_with("is held")
        };
        let turns = lines.windows(3).filter(is_turn).count();
        sim::count("two turns", (turns >= 2).into());
    });
}

/// Runs a workload with one client, which keeps the register in its own memory. Each operation also calls
/// node 3.
async fn run_with_local_register(sim: &Sim, nemesis: Nemesis) {
    let register = RefCell::new(OneCopy::default());
    sim.workload(workload().clients(1).nemesis(nemesis), async move |client| {
        let node = client.host().configuration().connect_lazy()?.without([1, 2]);
        let execute = async |op| {
            let _ = node.read(()).all().await;
            sim::Result::Ok(register.borrow_mut().apply(&op))
        };
        client.run(execute).await
    })
    .await;
}

#[test]
fn workload_injects_only_the_allowed_faults() {
    let harmless = ["the calm phase", " ends", "starts again", "has not synced"];
    for (kind, effect) in
        [(FaultKind::Crash, "crashes"), (FaultKind::Hold, "is held"), (FaultKind::PowerLoss, "loses power")]
    {
        Simulation::new().fixed_seeds(1..5).must_reach([effect]).run(async move |sim| {
            let nodes = [1, 2, 3].map(|id| add_polling_node(&sim, id));
            let nemesis = Nemesis::during(3 * SECOND).only([kind]).among(&nodes[..2]);
            run_with_local_register(&sim, nemesis).await;

            let trace = sim.trace().to_string();
            let announcements = trace.lines().filter(|line| line.contains("** "));
            for fault in announcements.filter(|line| !harmless.iter().any(|text| line.contains(text))) {
                assert!(fault.contains(effect), "{fault}");
                sim::reached(effect);
            }
            assert_eq!(nodes[2].starts(), 1);
        });
    }
}

#[test]
fn workload_adds_no_delay_unless_jitter_is_allowed_on_all_hosts() {
    for excludes_jitter in [true, false] {
        one_seed().latency(5 * MS..=5 * MS).run(async move |sim| {
            sim.node(1, async |host| {
                let peer = host.configuration().connect_lazy()?.without([1, 3]);
                peer.read(()).all().await?;
                loop {
                    sleep(Duration::from_millis(sim::random(70..100))).await;
                    let start = Instant::now();
                    peer.read(()).all().await?;
                    // Allow for the latency in both directions. Each host may also notice a message late, by
                    // up to a sixteenth of its idle time.
                    assert!(start.elapsed() <= 25 * MS, "{:?}", start.elapsed());
                }
            });
            add_node(&sim, 2, Bug::None);
            let bystander = add_node(&sim, 3, Bug::None);

            let nemesis = Nemesis::during(2 * SECOND);
            let nemesis = if excludes_jitter {
                nemesis.only([FaultKind::Reorder])
            } else {
                nemesis.among([&bystander])
            };
            run_with_local_register(&sim, nemesis).await;
        });
    }
}

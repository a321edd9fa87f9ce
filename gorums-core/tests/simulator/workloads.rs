//! A workload fails a service that is dead, and other tests get a warning.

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

/// Tests a perfect register, whose operations have to pass `gate` first.
fn behind(gate: impl AsyncFn(&Op) -> sim::Result + Copy + Send + Sync + 'static) -> Result<Report, Failure> {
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
fn a_correct_register_passes_and_repeats_while_clients_crash() {
    let report = Simulation::new().seeds(2).check_repeats().run(async |sim| {
        for id in 1..=3 {
            add_node(&sim, id, Bug::None);
        }
        sim.workload(workload().nemesis(Nemesis::during(2 * SECOND).crash_clients()), async |client| {
            let nodes = client.host().configuration().connect_lazy()?;
            client.run(async |op| execute(&nodes, op, Bug::None).await).await
        })
        .await;
    });
    let summary = report.summary();
    assert!(summary.contains(" Read, ") && summary.ends_with(" Write"), "{summary}");
    assert!(report.warnings().is_empty());
}

#[test]
fn each_kind_of_operation_has_to_succeed_after_the_faults() {
    behind(async |_| Ok(())).unwrap();
    let refuse_if = |refuses: bool| if refuses { Err("refused".into()) } else { Ok(()) };
    assert_fails(
        behind(async move |op| refuse_if(matches!(op, Op::Read))),
        "is still retrying Read; last error: refused",
    );
    assert_fails(
        behind(async move |op| refuse_if(matches!(op, Op::Write(_)))),
        "client1 is still retrying Write",
    );
    assert_fails(behind(async move |_| refuse_if(sim::elapsed() > SECOND)), "has not recovered within 60s");
    assert_fails(behind(async |_| std::future::pending().await), "client2 is still waiting for Read");
    assert_fails(
        behind(async move |_| refuse_if(sim::elapsed() < 3 * SECOND)),
        "no operation returned while",
    );
}

#[test]
fn a_node_that_only_answers_has_exact_syncs_and_timers_at_most_32_ms_late() {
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
        let (register, no_faults) = (RefCell::new(OneCopy::default()), Nemesis::during(2 * SECOND).only([]));
        sim.workload(workload().nemesis(no_faults), async move |client| {
            client.run(async |op| sim::Result::Ok(register.borrow_mut().apply(&op))).await
        })
        .await;
    });
}

#[test]
fn a_program_has_to_run_its_client() {
    let result = one_seed().shrink(false).try_run(async |sim| {
        idle_node(&sim, 1);
        sim.workload(workload(), async |_| Ok(())).await;
    });
    assert_fails(result, "must await `Client::run`");
}

#[test]
fn a_script_without_a_workload_gets_warnings() {
    let report = one_seed().run(async |sim| {
        sim.history::<OneCopy>();
        sim.nemesis(Nemesis::during(SECOND)).await;
    });
    let warnings = report.warnings().join("\n");
    assert!(warnings.contains("no hosts to target") && warnings.contains("history is empty"), "{warnings}");
    let report = one_seed().run(async |sim| {
        let history = sim.history::<OneCopy>();
        history.invoke(Op::Write(1)).failed("refused");
        sleep(SECOND).await;
        history.invoke(Op::Read).returned(0);
    });
    assert!(report.warnings()[0].starts_with("no Write ever returned"));
}

/// The script fails if node 1 restarts after the first second, which takes one fault and no client.
#[test]
fn a_failure_is_shrunk_to_a_short_time_and_few_clients_and_its_command_repeats_that() {
    const NAME: &str =
        "workloads::a_failure_is_shrunk_to_a_short_time_and_few_clients_and_its_command_repeats_that";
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
    if std::env::var_os("GORUMS_FAULTS").is_some() {
        return eprintln!("{outcome}");
    }
    let command = failure.command().unwrap();
    assert!(failure.faults().len() == 1 && command.contains(",ms="), "{failure}");
    assert!(!failure.trace().to_string().contains(" begins "), "{}", failure.trace());
    let mut child = Command::new(std::env::current_exe().unwrap());
    child
        .args(["--nocapture", "--exact", NAME])
        .envs(command.split(' ').take(2).filter_map(|word| word.split_once('=')));
    let printed = String::from_utf8(child.output().unwrap().stderr).unwrap();
    assert!(printed.contains(&outcome), "here {outcome}, and there {printed}");
}

/// Each node reads from the others now and then, so they call one another. It never syncs its file.
pub fn add_talking_node(sim: &Sim, id: u32) -> Host {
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
fn nodes_that_call_one_another_take_turns_at_being_cut_off_until_a_write_succeeds() {
    let simulation = Simulation::new().fixed_seeds(1..5).must_reach(["two turns"]).check_repeats();
    simulation.run(async |sim| {
        for id in 1..=3 {
            add_talking_node(&sim, id);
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
        let is_turn = |lines: &&[&str]| {
            let is_at_once = lines[0][..9] == lines[2][..9];
            is_at_once
                && lines[0].contains("ends Write")
                && lines[1].ends_with("ends")
                && lines[2].ends_with("is held")
        };
        sim::count("two turns", (lines.windows(3).filter(is_turn).count() >= 2).into());
    });
}

/// Runs a workload of one client that keeps the register itself. Each operation also makes a call to node 3.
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
fn a_workload_causes_only_the_faults_that_its_nemesis_allows() {
    let harmless = ["the calm phase", " ends", "starts again", "has not synced"];
    for (kind, effect) in
        [(FaultKind::Crash, "crashes"), (FaultKind::Hold, "is held"), (FaultKind::PowerLoss, "loses power")]
    {
        Simulation::new().fixed_seeds(1..5).must_reach([effect]).run(async move |sim| {
            let nodes = [1, 2, 3].map(|id| add_talking_node(&sim, id));
            run_with_local_register(&sim, Nemesis::during(3 * SECOND).only([kind]).among(&nodes[..2])).await;
            let trace = sim.trace().to_string();
            let faults = trace.lines().filter(|line| line.contains("** "));
            for fault in faults.filter(|line| !harmless.iter().any(|text| line.contains(text))) {
                assert!(fault.contains(effect), "{fault}");
                sim::reached(effect);
            }
            assert_eq!(nodes[2].starts(), 1);
        });
    }
}

#[test]
fn a_workload_delays_messages_only_if_its_nemesis_may_cause_jitter_on_all_hosts() {
    for spares_by_kind in [true, false] {
        one_seed().latency(5 * MS..=5 * MS).run(async move |sim| {
            sim.node(1, async |host| {
                let peer = host.configuration().connect_lazy()?.without([1, 3]);
                peer.read(()).all().await?;
                loop {
                    sleep(Duration::from_millis(sim::random(70..100))).await;
                    let start = Instant::now();
                    peer.read(()).all().await?;
                    // Both latencies, and at each end a sixteenth of the time for which it has heard nothing.
                    assert!(start.elapsed() <= 25 * MS, "{:?}", start.elapsed());
                }
            });
            add_node(&sim, 2, Bug::None);
            let (nemesis, bystander) = (Nemesis::during(2 * SECOND), add_node(&sim, 3, Bug::None));
            let nemesis =
                if spares_by_kind { nemesis.only([FaultKind::Reorder]) } else { nemesis.among([&bystander]) };
            run_with_local_register(&sim, nemesis).await;
        });
    }
}

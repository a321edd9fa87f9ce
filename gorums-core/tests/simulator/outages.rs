//! Tests for `Workload::tolerates`. Each outage keeps nodes down until the service makes progress, and never
//! affects more nodes than the service claims to tolerate.

use std::cell::{Cell, RefCell};
use std::process::Command;
use std::rc::Rc;

use gorums::Server;
use gorums::testing::sim::{self, FaultKind, Host, Model, Nemesis, Sim, Simulation, Workload};
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{Bug, Disk, OneCopy, Op, RegisterClient, RegisterServer, add_node, execute};
use crate::workloads::add_polling_node;
use crate::{MS, SECOND, one_seed};

/// Returns a short nemesis, because these tests are about the outages that follow it.
fn nemesis() -> Nemesis {
    Nemesis::during(SECOND).longest(100 * MS)
}

fn workload(nemesis: Nemesis) -> Workload<OneCopy> {
    Workload::new().read(|_| Op::Read).write(Op::Write).clients(2).nemesis(nemesis).tolerates(1)
}

fn add_nodes(sim: &Sim, count: u32) -> Vec<Host> {
    (1..=count).map(|id| add_node(sim, id, Bug::None)).collect()
}

/// Runs a register whose writes also need a reply from `needed` nodes.
async fn run_register(sim: &Sim, workload: Workload<OneCopy>, needed: usize) {
    sim.workload(workload, async move |client| {
        let nodes = client.host().configuration().connect_lazy()?;
        let execute = async |op| {
            if matches!(op, Op::Write(_)) {
                nodes.read(()).threshold(needed).await?;
            }
            execute(&nodes, op, Bug::None).await
        };
        client.run(execute).await
    })
    .await;
}

/// Runs an in-memory register that does not depend on any node. Each operation first calls `gate`, and fails
/// if `gate` fails.
async fn run_gated(sim: &Sim, workload: Workload<OneCopy>, gate: impl AsyncFn(&Op) -> sim::Result + 'static) {
    let register = RefCell::new(OneCopy::default());
    sim.workload(workload, async move |client| {
        client.run(async |op| gate(&op).await.map(|()| register.borrow_mut().apply(&op))).await
    })
    .await;
}

/// Returns the last fault line in the trace for each outage in which the service made progress.
fn outages(sim: &Sim) -> Vec<String> {
    let trace = sim.trace().to_string();
    let faults: Vec<_> = trace.lines().filter(|line| line.contains("** ")).collect();
    faults
        .windows(2)
        .filter(|pair| pair[1].contains("made progress"))
        .map(|pair| pair[0].to_owned())
        .collect()
}

#[test]
fn majority_register_tolerates_a_minority_reproducibly() {
    for tolerated in [1, 2] {
        let report = Simulation::new().seeds(2).check_repeats().run(async move |sim| {
            add_nodes(&sim, 2 * tolerated as u32 + 1);
            let workload = workload(nemesis().crash_clients()).tolerates(tolerated);
            run_register(&sim, workload, tolerated + 1).await;
        });

        let expected = format!("progress in {} outages", 3 * report.seeds());
        assert!(report.to_string().contains(&expected), "{report}");
    }
}

#[test]
fn stuck_service_is_reported_shrunk_and_replayed() {
    const NAME: &str = "outages::stuck_service_is_reported_shrunk_and_replayed";

    let result = one_seed().try_run(async |sim| {
        add_nodes(&sim, 5);
        run_register(&sim, workload(nemesis()).tolerates(2).recovery_time(8 * SECOND), 4).await;
    });

    let failure = result.unwrap_err();
    let outcome = format!("{} {:?}", failure.trace().fingerprint(), failure.faults());
    // In the child process, only print the outcome of the replay.
    if std::env::var_os("GORUMS_FAULTS").is_some() {
        return eprintln!("{outcome}");
    }

    eprintln!("{failure}");
    assert_eq!(failure.faults().len(), 2);
    let headline = failure.reason().lines().next().unwrap();
    for fault in failure.faults() {
        let start = fault.find("node").unwrap();
        let node = &fault[start..start + "node1".len()];
        assert!(headline.contains(node));
    }
    for part in ["client1 is still retrying Write", "last error: test.Register.Read", "recovery_time"] {
        assert!(failure.reason().contains(part), "{part}");
    }

    // Replay the failure with the two environment variables at the start of its command.
    let variables = failure.command().unwrap().split(' ').take(2).filter_map(|word| word.split_once('='));
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--nocapture", "--exact", NAME]).envs(variables).output().unwrap();
    assert!(String::from_utf8(output.stderr).unwrap().contains(&outcome));
}

#[test]
fn report_says_when_no_outage_was_tested() {
    for (tolerated, kind, advice) in
        [(0, FaultKind::Pause, "Workload::tolerates"), (1, FaultKind::Reset, "does not allow outages")]
    {
        let report = one_seed().run(async move |sim| {
            add_nodes(&sim, 3);
            run_register(&sim, workload(nemesis().only([kind])).tolerates(tolerated), 3).await;
        });

        let text = report.to_string();
        for part in ["not tested", "longest fault", advice] {
            assert!(text.contains(part), "{text}");
        }
        assert!(report.warnings().is_empty());
        assert!(!report.summary().contains("outage"));
    }
}

#[test]
fn outage_waits_for_slow_failover_beyond_the_time_limit() {
    let sweep = |recovery_time| {
        one_seed().shrink(false).time_limit(40 * SECOND).try_run(async move |sim| {
            let [leader, _] = [1, 2].map(|id| idle_node(&sim, id));
            let last_seen = Cell::new(sim::elapsed());
            let workload =
                workload(nemesis().only([FaultKind::Crash]).among([&leader])).recovery_time(recovery_time);

            // The service fails over 30 s after it last saw the leader.
            run_gated(&sim, workload, async move |_| {
                if leader.is_up() {
                    last_seen.set(sim::elapsed());
                } else if sim::elapsed() < last_seen.get() + 30 * SECOND {
                    return Err("no leader".into());
                }
                Ok(())
            })
            .await;
        })
    };

    assert!(sweep(std::time::Duration::MAX).unwrap().virtual_time() > 90 * SECOND);
    assert!(sweep(25 * SECOND).unwrap_err().reason().contains("no leader"));
}

#[test]
fn operation_started_before_the_outage_does_not_count_as_progress() {
    let result = one_seed().shrink(false).try_run(async |sim| {
        let [leader, _] = [1, 2].map(|id| idle_node(&sim, id));
        let workload = workload(nemesis().only([FaultKind::Crash]).among([&leader])).clients(12);

        run_gated(&sim, workload, async move |_| {
            let was_up = leader.is_up();
            sleep(10 * SECOND).await;
            if was_up { Ok(()) } else { Err("no leader".into()) }
        })
        .await;
    });

    assert!(result.unwrap_err().reason().contains("outage of node1"));
}

#[test]
fn outages_use_only_the_allowed_faults_and_nodes() {
    let isolated = "between node1 and node2, node3, client1, client2 is";
    let cut_from_peers = "between node1 and node2, node3, client1 is";

    for (kind, effects) in [
        (FaultKind::Crash, vec!["node1 crashes".to_owned()]),
        (FaultKind::PowerLoss, vec!["node1 loses power".to_owned()]),
        (FaultKind::Pause, vec!["node1 pauses".to_owned()]),
        (FaultKind::Partition, vec![format!("{isolated} lost"), format!("{cut_from_peers} lost")]),
        (FaultKind::Hold, vec![format!("{isolated} held"), format!("{cut_from_peers} held")]),
    ] {
        Simulation::new().fixed_seeds(1..3).must_reach(effects.clone()).run(async move |sim| {
            let nodes =
                [add_node(&sim, 1, Bug::None), add_polling_node(&sim, 2), add_node(&sim, 3, Bug::None)];
            let workload = workload(nemesis().only([kind]).among(&nodes[..1]));
            run_gated(&sim, workload, async |_| Ok(())).await;

            for outage in outages(&sim) {
                let effect = effects.iter().find(|effect| outage.contains(*effect)).expect(&outage);
                sim::reached(effect);
            }
        });
    }
}

#[test]
fn outages_affect_every_node_and_favour_the_busiest() {
    let paused = |id| format!("node{id} pauses");
    Simulation::new().fixed_seeds(1..6).must_reach((1..=5).map(paused)).run(async move |sim| {
        add_nodes(&sim, 4);
        add_polling_node(&sim, 5);
        run_gated(&sim, workload(nemesis().only([FaultKind::Pause])), async |_| Ok(())).await;

        let count = |id| outages(&sim).iter().filter(|outage| outage.contains(&paused(id))).count();
        for id in 1..=5 {
            sim::count(&paused(id), count(id) as u64);
        }
        assert!(count(5) >= 2);
    });
}

#[test]
fn nodes_taken_out_by_the_script_count_as_failed() {
    let faults: [fn(&Sim, &Host); 3] = [|_, node| node.crash(), |_, node| node.pause(), Sim::isolate];
    for fault in faults {
        for during_outage in [false, true] {
            one_seed().shrink(false).run(async move |sim| {
                let nodes = add_nodes(&sim, 3);
                let workload = workload(nemesis().only([FaultKind::Crash]).among(&nodes[..1]));

                let take_out_node3 = async {
                    sleep(SECOND + MS).await;
                    while during_outage && nodes[0].is_up() {
                        sleep(MS).await;
                    }
                    fault(&sim, &nodes[2]);
                };
                tokio::join!(biased; run_register(&sim, workload, 2), take_out_node3);
            });
        }
    }
}

#[test]
fn node_with_twins_counts_as_a_failed_node() {
    Simulation::new().fixed_seeds(1..3).run(async |sim| {
        add_nodes(&sim, 3);
        sim.twins(4, async |_| std::future::pending().await);
        run_register(&sim, workload(nemesis().only([FaultKind::Pause])), 3).await;
        assert!(outages(&sim).iter().all(|outage| outage.contains("node4")));
    });
}

/// A node takes 5 s to recover. With a recovery time of 2 s, the workload stops waiting for the node, and
/// must count it as failed.
#[test]
fn recovering_nodes_count_as_failed() {
    for recovery_time in [60 * SECOND, 2 * SECOND] {
        Simulation::new().fixed_seeds(1..4).shrink(false).run(async move |sim| {
            let recovering = Rc::new(Cell::new(None));
            for id in 1..=3 {
                let disk = Disk::default();
                let recovering = recovering.clone();
                sim.node(id, async move |host| {
                    if host.starts() > 1 {
                        let previous = recovering.replace(Some(id));
                        assert!(previous.is_none_or(|other| other == id), "two nodes are recovering");
                        sleep(5 * SECOND).await;
                        recovering.set(None);
                    }

                    host.recovered();
                    host.serve(Server::builder().add_service(RegisterServer::new(disk.clone()))).await
                });
            }

            let nemesis = nemesis().only([FaultKind::Crash, FaultKind::Pause]).max_down(1);
            run_register(&sim, workload(nemesis).recovery_time(recovery_time), 2).await;
            sleep(5 * SECOND).await;
        });
    }
}

#[test]
fn rejects_tolerating_the_failure_of_all_nodes() {
    let result = one_seed().try_run(async |sim| {
        add_nodes(&sim, 3);
        run_register(&sim, workload(nemesis()).tolerates(usize::MAX), 2).await;
    });
    assert!(result.unwrap_err().reason().contains("Workload::tolerates"));
}

#[test]
fn clock_skew_applies_to_every_node_and_every_outage() {
    Simulation::new().fixed_seeds(1..6).shrink(false).run(async |sim| {
        let nodes = [1, 2, 3].map(|id| idle_node(&sim, id));
        run_gated(&sim, workload(nemesis().skew_clocks(SECOND)), async |_| Ok(())).await;

        let trace = sim.trace().to_string();
        assert!(nodes.iter().all(|node| trace.contains(&format!("the clock of {node} is off"))));
        assert_eq!(outages(&sim).iter().filter(|outage| outage.contains("the clock of")).count(), 3);
    });
}

#[test]
fn lease_does_not_hide_that_a_service_needs_all_nodes() {
    let result = Simulation::new().fixed_seeds(1..21).shrink(false).try_run(async |sim| {
        let nodes = [1, 2, 3].map(|id| idle_node(&sim, id));
        let renewed = Cell::new(sim::elapsed());

        // The lease lasts 20 s, and can only be renewed while all nodes are up.
        run_gated(&sim, workload(nemesis().only([FaultKind::Crash])), async move |_| {
            if nodes.iter().all(Host::is_up) {
                renewed.set(sim::elapsed());
            }
            if sim::elapsed() < renewed.get() + 20 * SECOND { Ok(()) } else { Err("no lease".into()) }
        })
        .await;
    });

    assert!(result.unwrap_err().reason().contains("no lease"));
}

#[test]
fn failover_triggered_only_by_a_write_counts_as_progress() {
    Simulation::new().fixed_seeds(1..5).shrink(false).run(async |sim| {
        let [leader, _] = [1, 2].map(|id| idle_node(&sim, id));
        let last_seen = Cell::new(sim::elapsed());
        let has_failed_over = Cell::new(false);

        let recovery_time = if sim.seed() == 4 { std::time::Duration::MAX } else { 60 * SECOND };
        let workload =
            workload(nemesis().only([FaultKind::Crash]).among([&leader])).recovery_time(recovery_time);

        run_gated(&sim, workload, async move |op| {
            if leader.is_up() {
                last_seen.set(sim::elapsed());
                has_failed_over.set(false);
            } else if matches!(op, Op::Write(_)) && sim::elapsed() > last_seen.get() + 50 * SECOND {
                has_failed_over.set(true);
            }
            if leader.is_up() || has_failed_over.get() { Ok(()) } else { Err("no leader".into()) }
        })
        .await;
    });
}

#[test]
fn node_isolated_by_the_script_counts_as_one_failure() {
    one_seed().shrink(false).run(async |sim| {
        let nodes = add_nodes(&sim, 5);
        sim.isolate(&nodes[4]);
        run_register(&sim, workload(nemesis()).tolerates(2), 3).await;
        assert_eq!(outages(&sim).len(), 3);
    });
}

#[test]
fn client_isolated_by_the_script_does_not_fail_the_run() {
    one_seed().shrink(false).run(async |sim| {
        add_nodes(&sim, 3);
        let workload = workload(nemesis().only([FaultKind::Pause])).recovery_time(10 * SECOND);

        let isolate_client = async {
            sleep(900 * MS).await;
            let client = sim.hosts().into_iter().find(|host| host.name() == "client1").unwrap();
            sim.isolate(&client);
            sleep(15 * SECOND).await;
            sim.heal();
        };
        tokio::join!(biased; run_register(&sim, workload, 2), isolate_client);
    });
}

#[test]
fn extended_outages_also_affect_a_node_with_little_traffic() {
    let reaches_quiet_node = |seed| {
        let report = Simulation::new().fixed_seeds(seed..seed + 1).run(async |sim| {
            let nodes =
                [add_polling_node(&sim, 1), add_node(&sim, 2, Bug::None), add_node(&sim, 3, Bug::None)];
            let workload = workload(nemesis().only([FaultKind::Pause]).among(&nodes[..2]));
            run_gated(&sim, workload.recovery_time(6 * SECOND), async |_| Ok(())).await;

            if outages(&sim)[2].contains("node2") {
                sim::reached("the quiet node");
            }
        });
        report.count("the quiet node") > 0
    };

    // Only every tenth seed extends its last outage.
    assert!((10..200).step_by(10).any(reaches_quiet_node));
}

//! Tests how hosts and links respond to scripted faults.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt;
use gorums::testing::Traffic;
use gorums::testing::sim::{self, Host, Nemesis, Sim, Simulation};
use gorums::{Connector, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::register::{Bug, Disk, RegisterClient, RegisterServer, Value, add_node};
use crate::{MS, SECOND, one_seed, run_once};

/// Adds a client whose background task increments the returned counter every 10 ms.
fn add_ticker(sim: &Sim) -> (Host, Arc<AtomicU32>) {
    let ticks = Arc::new(AtomicU32::new(0));
    let counted = ticks.clone();
    let host = sim.client("ticker", async move |_| {
        let ticks = counted.clone();
        tokio::spawn(async move {
            loop {
                sleep(10 * MS).await;
                ticks.fetch_add(1, Relaxed);
            }
        });
        std::future::pending().await
    });
    (host, ticks)
}

#[test]
fn crash_ends_all_tasks_and_start_reruns_the_program() {
    run_once(async |sim| {
        let (host, ticks) = add_ticker(&sim);
        sleep(105 * MS).await;

        let at_crash = Arc::new(AtomicU32::new(0));
        let recorded = at_crash.clone();
        let counted = ticks.clone();
        host.on_crash(move || recorded.store(counted.load(Relaxed), Relaxed));

        host.crash();
        sleep(SECOND).await;
        assert_eq!(ticks.load(Relaxed), 10);
        assert_eq!(at_crash.load(Relaxed), 10);
        assert!(!host.is_up());

        host.start();
        sleep(55 * MS).await;
        assert_eq!(ticks.load(Relaxed), 15);
        assert_eq!(host.starts(), 2);

        host.crash();
    });
}

#[test]
fn paused_host_runs_no_tasks_but_its_clock_advances() {
    run_once(async |sim| {
        let (host, ticks) = add_ticker(&sim);
        let slept = host.spawn(async {
            let start = Instant::now();
            sleep(200 * MS).await;
            (start.elapsed(), sim::elapsed())
        });

        sleep(105 * MS).await;
        host.pause();
        sleep(895 * MS).await;
        assert_eq!(ticks.load(Relaxed), 10);

        host.resume();
        assert_eq!(slept.await.unwrap(), (SECOND, SECOND));

        host.crash();
    });
}

#[test]
fn timers_of_all_hosts_are_exact_and_in_order() {
    Simulation::new().fixed_seeds(1..6).run(async |sim| {
        let times = Rc::new(RefCell::new(Vec::new()));
        for number in 0..4 {
            let times = times.clone();
            sim.client(number, async move |_| {
                for _ in 0..20 {
                    let longest = 1 << sim::random(1..13);
                    let start = sim::elapsed();
                    let pause = MS * sim::random(0..longest) as u32;

                    sleep(pause).await;
                    assert_eq!(sim::elapsed(), start + pause);
                    times.borrow_mut().push(sim::elapsed());
                }
                Ok(())
            });
        }

        sim.join_clients().await;
        assert_eq!(times.borrow().len(), 80);
        assert!(times.borrow().is_sorted());
    });
}

#[test]
fn blocking_jobs_run_in_order_after_the_time_of_a_sync() {
    one_seed().check_repeats().run(async |sim| {
        sim.client("worker", async |_| {
            for _ in 0..20 {
                let spawn_job = |number| {
                    tokio::task::spawn_blocking(move || {
                        sim::note(number);
                        sim::elapsed()
                    })
                };

                let start = sim::elapsed();
                for job in [spawn_job(1), spawn_job(2), spawn_job(3)] {
                    assert!((start + MS..=start + 15 * MS).contains(&job.await?));
                }
                sleep(MS).await;
            }
            Ok(())
        });
        sim.join_clients().await;

        let notes: String = sim.trace().to_string().lines().filter_map(|line| line.chars().last()).collect();
        assert_eq!(notes, "123".repeat(20));
    });
}

/// Sends `bytes` bytes over a link with 5 ms of latency. Checks that they arrive within the `expected` time
/// range, or that they never arrive if `expected` is `None`.
fn check_transfer(traffic: Traffic, bytes: usize, expected: Option<std::ops::Range<Duration>>) {
    one_seed().latency(5 * MS..=5 * MS).run(async move |sim| {
        let took = Rc::new(Cell::new(None));
        let arrived = took.clone();
        let receiver = sim.host("receiver", async move |host| {
            let mut received = Vec::new();
            host.listen().next().await.unwrap()?.into_io().read_to_end(&mut received).await?;
            arrived.set((received.len() == bytes).then(sim::elapsed));
            Ok(())
        });

        // The sender exits right after writing, but the bytes that it sent still arrive.
        let sender = sim.client("sender", async move |host| {
            let mut connection = host.connect("receiver:9000".into()).await?;
            Ok(connection.write_all(&vec![7; bytes]).await?)
        });

        sim.set_traffic(&sender, &receiver, traffic);
        sim.set_traffic(&receiver, &sender, Traffic::Delay(10 * SECOND));
        let _ = timeout(5 * SECOND, receiver.finished()).await;
        sender.crash();

        match (took.get(), &expected) {
            (Some(took), Some(expected)) => assert!(expected.contains(&took), "{traffic:?}: {took:?}"),
            (took, expected) => assert_eq!(took.is_some(), expected.is_some(), "{traffic:?}"),
        }
    });
}

#[test]
fn link_can_be_cut_delayed_or_throttled_in_one_direction() {
    check_transfer(Traffic::Forward, 1 << 20, Some(5 * MS..6 * MS));
    check_transfer(Traffic::Delay(100 * MS), 10, Some(105 * MS..112 * MS));
    check_transfer(
        Traffic::Link { delay: Duration::ZERO, bits_per_second: 8_000_000 },
        1_000_000,
        Some(SECOND..1_020 * MS),
    );
    check_transfer(Traffic::Drop, 10, None);
}

#[test]
fn partition_blocks_calls_until_healed_and_trace_shows_lost_messages() {
    run_once(async |sim| {
        let nodes = [1, 2, 3].map(|id| add_node(&sim, id, Bug::None));
        let script = sim.clone();
        let client = sim.client("alice", async move |host| {
            let configuration = host.configuration().connect().await?;

            script.partition([&host], &nodes[..2]);
            let write = |number| configuration.write(Value { version: 1, number });
            assert_eq!(write(7).majority().await.unwrap_err().replies(), 1);

            script.heal();
            sleep(20 * SECOND).await;
            Ok(write(8).all().await?)
        });
        client.finished().await;

        let trace = sim.trace().to_string();
        let line = |start: &str| {
            trace.lines().find(|line| line.contains(start)).unwrap_or_else(|| panic!("{trace}"))
        };

        assert!(line("alice -> node1: Write").ends_with("{1: 1, 2: 7} (never arrived)"), "{trace}");
        assert!(line("alice -> node3: Write").contains("{1: 1, 2: 7} (arrived 0.0"), "{trace}");
        assert!(line("node3 -> alice: reply").contains("(arrived 0.0"), "{trace}");
    });
}

#[test]
fn system_members_can_call_each_other() {
    run_once(async |sim| {
        let nodes = [1, 2, 3].map(|id| {
            sim.node(id, async |host| {
                let system = host.system()?.add_service(RegisterServer::new(Disk::default())).serve();
                system.configuration().read(()).wait_for_ready(true).all().await?;
                sim::note("has heard all");
                std::future::pending().await
            })
        });

        sleep(SECOND).await;
        nodes[1].restart();
        sleep(SECOND).await;

        assert_eq!(sim.trace().to_string().matches("has heard all").count(), 4);
    });
}

#[test]
fn different_peers_can_reach_different_twins_of_a_node() {
    Simulation::new().fixed_seeds(1..4).run(async |sim| {
        let twins = sim.twins(1, async |host| {
            let value = Value { version: 1, number: host.is_twin().into() };
            let disk = Disk(Arc::new(value.into()));
            host.serve(Server::builder().node_id(host.id()).add_service(RegisterServer::new(disk))).await
        });

        let numbers = Rc::new(RefCell::new(BTreeSet::new()));
        let clients = ["alice", "bob"].map(|name| {
            let numbers = numbers.clone();
            sim.client(name, async move |host| {
                let value = host.configuration().connect_lazy()?.read(()).all().await?;
                numbers.borrow_mut().insert(value.number);
                Ok(())
            })
        });

        sim.join_clients().await;
        assert_eq!(numbers.take(), [0, 1].into());

        for client in &clients {
            sim.choose_twin(client, &twins[1]);
            client.start();
        }
        sim.join_clients().await;
        assert_eq!(numbers.take(), [1].into());
    });
}

#[test]
fn nemesis_spares_other_hosts_and_heals_its_faults() {
    Simulation::new().seeds(6).run(async |sim| {
        let nodes = [1, 2, 3].map(|id| add_node(&sim, id, Bug::None));
        sim.client("alice", async |host| {
            let configuration = host.configuration().connect_lazy()?;
            while sim::elapsed() < 2 * SECOND {
                configuration.read(()).timeout(200 * MS).majority().await?;
                sleep(50 * MS).await;
            }

            sleep(20 * SECOND).await;
            configuration.read(()).all().await?;
            Ok(())
        });

        sim.nemesis(Nemesis::during(2 * SECOND).among(&nodes[..1])).await;
        assert_eq!(sim::elapsed(), 2 * SECOND);
    });
}

//! Tests for a simulated machine's power, files, clocks and task order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use gorums::testing::Traffic;
use gorums::testing::sim::{self, FaultKind, File, Host, Nemesis, Sim, Simulation};
use gorums::{Configuration, QuorumErrorKind};
use tokio::time::{Instant, sleep};

use crate::register::{Bug, RegisterClient, Value, add_node};
use crate::{MS, SECOND, run_once};

pub fn idle_node(sim: &Sim, id: u32) -> Host {
    sim.node(id, async |_| std::future::pending().await)
}

/// Adds an idle host, and returns it with a configuration that is connected to all nodes.
async fn add_caller(sim: &Sim, name: &str) -> (Host, Configuration) {
    let host = sim.host(name, async |_| std::future::pending().await);
    let builder = host.configuration();
    let nodes = host.spawn(async { builder.connect().await }).await.unwrap().unwrap();
    (host, nodes)
}

#[test]
fn request_in_flight_survives_sender_power_loss_but_not_sender_crash() {
    for (stop, expected) in [(Host::lose_power as fn(&Host), 7), (Host::crash, 0)] {
        run_once(async move |sim| {
            let node = add_node(&sim, 1, Bug::None);
            let (writer, nodes) = add_caller(&sim, "writer").await;
            sim.set_traffic(&writer, &node, Traffic::Delay(500 * MS));

            writer.spawn(async move { nodes.write(Value { version: 1, number: 7 }).all().await });
            let request = sim.sent(|message| message.method == "test.Register.Write").await;
            assert_eq!(request.to, node);
            assert!(!request.is_reply);
            stop(&request.from);
            sleep(SECOND).await;

            let (reader, nodes) = add_caller(&sim, "reader").await;
            let value = reader.spawn(async move { nodes.read(()).all().await }).await.unwrap();
            assert_eq!(value.unwrap().number, expected);
        });
    }
}

#[test]
fn peers_notice_power_loss_only_after_restart() {
    run_once(async |sim| {
        let node = add_node(&sim, 1, Bug::None);
        sim.client("alice", async move |host| {
            let nodes = host.configuration().timeout(SECOND).connect().await?;

            node.lose_power();
            assert_eq!(nodes.read(()).all().await.unwrap_err().kind(), QuorumErrorKind::DeadlineExceeded);

            node.start();
            nodes.read(()).all().await?;
            Ok(())
        });
    });
}

#[test]
fn script_can_hold_the_reply_to_an_observed_request() {
    run_once(async |sim| {
        add_node(&sim, 1, Bug::None);
        let (alice, nodes) = add_caller(&sim, "alice").await;
        let read = alice.spawn(async move { nodes.read(()).all().await });

        let request = sim.received(|_| true).await;
        sim.set_traffic(&request.to, &request.from, Traffic::Hold);
        sleep(SECOND).await;
        assert!(!read.is_finished());

        sim.heal();
        let reply = sim.received(|_| true).await;
        assert!(reply.is_reply);
        assert!(read.is_finished());
    });
}

#[test]
fn nemesis_can_crash_a_host_between_blocking_jobs() {
    Simulation::new().fixed_seeds(1..4).must_reach(["torn"]).check_repeats().run(async |sim| {
        let is_torn = Arc::new(AtomicBool::new(false));
        sim.node(1, async move |_| {
            sim::count("torn", is_torn.load(Relaxed).into());
            loop {
                for state in [true, false] {
                    let is_torn = is_torn.clone();
                    tokio::task::spawn_blocking(move || is_torn.store(state, Relaxed)).await?;
                }
                sleep(40 * MS).await;
            }
        });

        sim.nemesis(Nemesis::during(2 * SECOND).only([FaultKind::Crash])).await;
    });
}

#[test]
fn resumed_host_may_handle_the_later_request_first() {
    Simulation::new().fixed_seeds(1..13).must_reach(["alice", "bob"]).run(async |sim| {
        let node = add_node(&sim, 1, Bug::None);
        let callers = [add_caller(&sim, "alice").await, add_caller(&sim, "bob").await];

        let script = async {
            sleep(100 * MS).await;
            node.pause();
            for (host, nodes) in callers {
                host.spawn(async move { nodes.read(()).all().await });
                sleep(100 * MS).await;
            }

            node.resume();
            let first = sim.received(|_| true).await;
            sim::reached(first.from.name());
        };

        tokio::join!(script, sim.nemesis(Nemesis::during(SECOND).only([FaultKind::Reorder])));
    });
}

#[test]
fn spawned_tasks_can_run_in_either_order() {
    Simulation::new().fixed_seeds(1..21).must_reach(["first", "second"]).run(async |_| {
        let (sender, mut order) = tokio::sync::mpsc::unbounded_channel();
        for (name, sender) in [("first", sender.clone()), ("second", sender)] {
            sim::spawn(async move { sender.send(name) });
        }
        sim::reached(order.recv().await.unwrap());
    });
}

#[test]
fn monotonic_clock_keeps_running_across_restarts() {
    run_once(async |sim| {
        let node = idle_node(&sim, 1);
        let now = async || node.spawn(async { (Instant::now(), sim::elapsed()) }).await.unwrap();

        for _ in 0..40 {
            let (clock_before, elapsed_before) = now().await;
            sleep(SECOND).await;
            node.restart();
            let (clock_after, elapsed_after) = now().await;

            // The host's clock must advance at least as much as virtual time.
            assert!(
                clock_after + elapsed_before >= clock_before + elapsed_after,
                "{clock_before:?} at {elapsed_before:?}, then {clock_after:?} at {elapsed_after:?}"
            );
        }
    });
}

#[test]
fn wall_clock_keeps_offset_and_drift_across_restart() {
    run_once(async |sim| {
        let [accurate, skewed] = [1, 2].map(|id| idle_node(&sim, id));
        skewed.clock().set_offset_ms(-500);
        skewed.clock().set_drift_ppm(10_000);

        skewed.restart();
        sleep(10 * SECOND).await;
        // After 10 s, the 1% drift has reduced the offset by 100 ms.
        assert_eq!(accurate.clock().now(), skewed.clock().now() + 400 * MS);

        skewed.clock().set_offset_ms(i64::MIN);
        assert_eq!(skewed.clock().unix_time(), Duration::ZERO);
    });
}

#[test]
fn nemesis_skews_clocks_only_on_request_and_within_the_limit() {
    for limit in [None, Some(50 * MS)] {
        let report = Simulation::new().fixed_seeds(1..11).run(async move |sim| {
            let clock = idle_node(&sim, 1).clock();
            let start = clock.unix_time();
            let error = || clock.unix_time().abs_diff(start + sim::elapsed());

            let watch = async {
                while sim::elapsed() < SECOND {
                    assert!(error() <= limit.unwrap_or_default());
                    sim::count("wrong", error().as_millis() as u64);
                    sleep(10 * MS).await;
                }
            };

            let mut nemesis = Nemesis::during(SECOND);
            if let Some(limit) = limit {
                nemesis = nemesis.skew_clocks(limit);
            }
            tokio::join!(watch, sim.nemesis(nemesis));

            assert_eq!(error(), Duration::ZERO);
        });

        assert_eq!(report.count("wrong") > 0, limit.is_some());
    }
}

#[test]
fn power_loss_keeps_synced_writes_and_may_tear_unsynced_ones() {
    Simulation::new().fixed_seeds(1..2).must_reach(["aa", "ab", "ba", "bb"]).run(async |sim| {
        let node = idle_node(&sim, 1);
        for _ in 0..100 {
            let file = node.file("data");
            let start = sim::elapsed();
            file.replace(&[b'a'; 1_024]).unwrap();

            // The sync starts before the write, so it does not cover the write.
            let write = async { file.write_at(0, &[b'b'; 1_024]) };
            futures_util::future::try_join(file.sync(), write).await.unwrap();
            assert!(sim::elapsed() > start);

            node.lose_power();
            node.start();
            assert!(file.append(b"late").is_err());

            // Each 512-byte sector is either entirely old or entirely new.
            let bytes = node.file("data").read().unwrap();
            assert_eq!(bytes, [[bytes[0]; 512], [bytes[512]; 512]].concat());
            sim::reached(&String::from_utf8_lossy(&bytes[511..513]));
        }
    });
}

#[test]
fn trace_names_the_files_that_were_unsynced_at_a_crash() {
    let result = Simulation::new().fixed_seeds(1..2).try_run(async |sim| {
        let node = idle_node(&sim, 1);
        node.file("log").append(b"x").unwrap();
        node.file("vote").append(b"x").unwrap();
        node.file("log").sync().await.unwrap();
        node.crash();
        panic!("fail on purpose, to get the trace");
    });

    let trace = result.unwrap_err().trace().to_string();
    assert!(trace.contains(r#"node1 has not synced the file "vote""#), "{trace}");
    assert!(!trace.contains(r#""log""#), "{trace}");
}

#[test]
fn file_contents_match_a_vec_model() {
    let file = File::default();
    let mut expected = Vec::new();
    let mut rng = fastrand::Rng::with_seed(1);

    for _ in 0..500 {
        // Pick multiples of 4 KiB, give or take a byte, to hit the boundaries of the blocks that store the
        // file.
        let [start, len] = [20, 8].map(|pages: usize| {
            let boundary = rng.usize(..pages) * 4_096;
            (boundary + rng.usize(..3)).saturating_sub(1)
        });

        if rng.bool() {
            let bytes = vec![rng.u8(..3); len];
            file.write_at(start as u64, &bytes).unwrap();
            expected.extend_from_slice(&vec![0; (start + len).saturating_sub(expected.len())]);
            expected[start..start + len].copy_from_slice(&bytes);
        } else {
            file.set_len(start as u64).unwrap();
            expected.truncate(start);
            expected.extend_from_slice(&vec![0; start - expected.len()]);
        }

        assert!(file.read().unwrap() == expected, "after a change at {start}");

        let from = rng.usize(..=expected.len());
        let mut part = vec![9; len];
        let read = file.read_at(from as u64, &mut part).ok().map(|()| &part[..]);
        assert!(read == expected.get(from..from + len), "{len} bytes from {from}");
    }
}

#[test]
fn file_rejects_out_of_range_offsets() {
    let file = File::with_bytes(b"abc".to_vec());

    assert!(file.read_at(2, &mut [0; 2]).is_err());
    assert!(file.write_at(u64::MAX, b"x").is_err());
    assert!(file.set_len(1 << 40).is_err());

    file.write_at(4, b"e").unwrap();
    assert_eq!(file.read().unwrap(), b"abc\0e");
}

//! Tests for simulated disks, and for how reports and traces describe disk faults.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use gorums::Server;
use gorums::testing::sim::{self, Failure, FaultKind, File, Nemesis, Sim, Simulation};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::machines::idle_node;
use crate::register::{Disk, RegisterClient, RegisterServer};
use crate::{MS, SECOND, one_seed};

fn sweep(seeds: u64) -> Simulation {
    Simulation::new().fixed_seeds(1..seeds + 1)
}

#[test]
fn report_counts_crashes_with_unsynced_data() {
    let without_files = one_seed().run(async |sim| idle_node(&sim, 1).crash());
    assert!(without_files.to_string().contains("no simulated file was used"), "{without_files}");

    let report = one_seed().run(async |sim| {
        let node = idle_node(&sim, 1);
        node.restart();
        node.file("log").append(b"x").unwrap();
        node.kill();
    });

    let text = report.to_string();
    assert!(text.contains("1 of 2 crashes hit unsynced data"), "{text}");
    assert!(text.contains("1 left in the page cache"), "{text}");
    assert!(report.warnings().is_empty(), "{text}");
    assert!(report.summary().ends_with("2 crashes"), "{text}");
}

#[test]
fn unsynced_data_survives_kill_but_not_power_loss() {
    one_seed().must_reach(["lost while up", "lost while down"]).run(async |sim| {
        let node = idle_node(&sim, 1);
        for state in ["lost while up", "lost while down"].repeat(10) {
            let file = node.file("log");
            file.replace(b"old").unwrap();
            file.sync().await.unwrap();
            file.replace(b"new").unwrap();

            node.kill();
            assert!(file.read().is_err());
            assert_eq!(node.file("log").read().unwrap(), b"new");

            if state == "lost while up" {
                node.start();
            }
            node.lose_power();
            node.start();

            let content = node.file("log").read().unwrap();
            assert!(content == b"old" || content == b"new");
            sim::count(state, (content == b"old").into());
        }
    });
}

#[test]
fn power_loss_produces_and_traces_every_kind_of_torn_append() {
    let states = ["lost", "short", "whole", "only zeros", "zeros first", "zeros last"];
    one_seed().must_reach(states).run(async |sim| {
        let node = idle_node(&sim, 1);
        for _ in 0..100 {
            let file = node.file("log");
            file.replace(&[1; 100]).unwrap();
            file.sync_blocking().unwrap();
            file.append(&[7; 700]).unwrap();

            node.lose_power();
            let trace = sim.trace().to_string();
            node.start();

            let content = node.file("log").read().unwrap();
            assert_eq!(content[..100], [1; 100]);
            let (state, line) = match (content.len(), content.get(100), content.get(799)) {
                (100, ..) => ("lost", "700 bytes at 100 is lost"),
                (512, Some(7), _) => ("short", "is torn, with 1 of 2 sectors on the disk"),
                (800, Some(7), Some(7)) => ("whole", "keeps 1 of 1 unsynced changes"),
                (800, Some(0), Some(0)) => ("only zeros", "is lost and replaced by zeros"),
                (800, Some(0), Some(7)) => ("zeros first", "is torn, with 1 of 2 sectors on the disk"),
                (800, Some(7), Some(0)) => ("zeros last", "is torn, with 1 of 2 sectors on the disk"),
                other => panic!("a real disk could not end up in the state {other:?}"),
            };
            assert!(trace.trim_end().ends_with(line), "{state}: {trace}");
            sim::reached(state);
        }
    });
}

#[test]
fn write_can_be_reordered_before_truncate_but_not_replace() {
    one_seed().must_reach(["nld", "n", "Nxw", "new"]).run(async |sim| {
        let node = idle_node(&sim, 1);
        for _ in 0..100 {
            let files = || ["truncated", "replaced"].map(|name| node.file(name));
            for file in files() {
                file.replace(b"old").unwrap();
                file.sync_blocking().unwrap();
            }

            let [truncated, replaced] = files();
            truncated.set_len(0).unwrap();
            truncated.append(b"n").unwrap();
            replaced.replace(b"new").unwrap();
            replaced.write_at(0, b"Nx").unwrap();

            node.lose_power();
            node.start();

            let [truncated, replaced] = files().map(|file| String::from_utf8(file.read().unwrap()).unwrap());
            assert!(["old", "new", "Nxw"].contains(&&*replaced), "{replaced}");
            sim::reached(&truncated);
            sim::reached(&replaced);
        }
    });
}

#[test]
fn pending_blocking_job_does_not_delay_timers_and_is_lost_in_a_crash() {
    sweep(8).check_repeats().run(async |sim| {
        let node = sim.node(1, async |host| {
            let start = Instant::now();
            let job = spawn_blocking(sim::elapsed);
            sleep(MS).await;
            assert_eq!(start.elapsed(), MS);
            assert!((MS..=15 * MS).contains(&job.await?));

            // Queue another job at exactly 20 ms, just before the script crashes the node.
            sleep((20 * MS).saturating_sub(start.elapsed())).await;
            spawn_blocking(move || {
                host.file("log").append(b"x").unwrap();
                sim::reached("written");
            });
            std::future::pending().await
        });

        sleep(20 * MS).await;
        node.spawn(async {}).await.unwrap();
        node.crash();
        sleep(SECOND).await;

        assert_eq!(node.file("log").size().unwrap(), 0);
        assert!(sim.trace().to_string().contains("node1 has not run its blocking jobs"));
    });
}

/// Adds a node that repeatedly writes a counter to two sectors, syncs it and publishes it, without awaiting
/// in between.
fn add_blocking_writer(sim: &Sim, in_job: bool) {
    let published = Arc::new(AtomicU64::new(0));
    sim.node(1, async move |host| {
        let file = host.file("counter");
        file.set_len(1_024)?;

        let content = file.read()?;
        let [first, last] = [content[0], content[1_023]].map(u64::from);
        assert!(first.min(last) >= published.load(Relaxed), "a synced write was lost");
        sim::count("torn", (first != last).into());

        for count in first.max(last) + 1.. {
            let file = file.clone();
            let published = published.clone();
            let write = move || {
                file.write_at(0, &[count as u8; 1_024]).unwrap();
                file.sync_blocking().unwrap();
                published.store(count, Relaxed);
            };

            if in_job {
                spawn_blocking(write).await.unwrap();
            } else {
                write();
            }
            sleep(100 * MS).await;
        }
        Ok(())
    });
}

#[test]
fn nemesis_can_crash_a_host_during_a_blocking_sync() {
    for in_job in [false, true] {
        sweep(6).must_reach(["torn"]).check_repeats().run(async move |sim| {
            add_blocking_writer(&sim, in_job);
            sim.nemesis(Nemesis::during(4 * SECOND).only([FaultKind::PowerLoss])).await;
            assert!(sim.hosts()[0].is_up());
        });
    }
}

#[test]
fn disk_stall_leaves_the_node_responsive() {
    let script = async |sim: Sim| {
        sim.node(1, async |host| {
            let file = host.file("log");
            tokio::spawn(async move {
                loop {
                    let start = Instant::now();
                    file.sync().await.unwrap();
                    let synced = Instant::now();
                    spawn_blocking(|| ()).await.unwrap();

                    sim::count("a slow sync", (synced - start > 15 * MS).into());
                    sim::count("a slow job", (synced.elapsed() > 15 * MS).into());
                    sleep(10 * MS).await;
                }
            });
            host.serve(Server::builder().add_service(RegisterServer::new(Disk::default()))).await
        });

        sim.client("alice", async |host| {
            let nodes = host.configuration().timeout(80 * MS).connect().await?;
            while sim::elapsed() < SECOND {
                nodes.read(()).all().await?;
            }
            Ok(())
        });

        sim.nemesis(Nemesis::during(SECOND).only([FaultKind::DiskStall])).await;
    };

    sweep(8).must_reach(["a slow sync", "a slow job"]).run(script);
}

#[test]
fn blackouts_respect_max_down_and_among() {
    sweep(6).must_reach(["a restart"]).run(async |sim| {
        let program = async |host: sim::Host| {
            sim::count("a restart", (host.starts() > 1).into());
            let file: File = host.file("log");
            host.recovered();
            loop {
                file.append(&[1; 600])?;
                file.sync_blocking()?;
                sleep(50 * MS).await;
            }
        };
        let nodes = [1, 2, 3].map(|id| sim.node(id, program));

        let watch = async {
            while sim::elapsed() < 3 * SECOND {
                assert!(nodes[0].is_up() || nodes[1].is_up());
                sleep(5 * MS).await;
            }
        };
        let nemesis = Nemesis::during(3 * SECOND).only([FaultKind::Crash]).among(&nodes[..2]).max_down(1);
        tokio::join!(watch, sim.nemesis(nemesis));

        assert!(nodes.iter().all(sim::Host::is_up));
        assert_eq!(nodes[2].starts(), 1);
    });
}

/// Returns the failure of a script that panics if node 1 crashes more than `crashes` times.
fn failure_after_crashes(crashes: u32) -> Failure {
    let script = async move |sim: Sim| {
        let node = idle_node(&sim, 1);
        sim.nemesis(Nemesis::during(4 * SECOND).only([FaultKind::Crash]).longest(MS)).await;
        assert!(node.starts() <= crashes + 1);
    };
    Simulation::new().fixed_seeds(1..21).try_run(script).unwrap_err()
}

#[test]
fn report_says_when_shrinking_gave_up() {
    for (crashes, has_given_up) in [(1, false), (10, true)] {
        let failure = failure_after_crashes(crashes);
        assert_eq!(failure.to_string().contains("Shrinking gave up after"), has_given_up, "{failure}");
    }
}

mod needs_unix_tools {
    use super::*;

    #[test]
    #[ignore = "needs taskset"]
    fn shrinking_has_the_same_result_on_one_core() {
        const NAME: &str = "disks::needs_unix_tools::shrinking_has_the_same_result_on_one_core";
        const CHILD: &str = "GORUMS_ON_ONE_CORE";

        let failure = failure_after_crashes(3);
        let outcome = format!("{} {:?}", failure.trace().fingerprint(), failure.faults());
        if std::env::var_os(CHILD).is_some() {
            assert_eq!(std::thread::available_parallelism().unwrap().get(), 1);
            return eprintln!("{outcome}");
        }

        let mut child = Command::new("taskset");
        child.args(["--cpu-list", "0"]).arg(std::env::current_exe().unwrap());
        let output =
            child.args(["--include-ignored", "--nocapture", "--exact", NAME]).env(CHILD, "1").output();

        let stderr = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(stderr.contains(&outcome), "expected {outcome} in the child's output: {stderr}");
    }

    #[test]
    #[ignore = "needs script"]
    fn long_sweep_shows_progress_on_a_terminal_despite_output_capture() {
        const NAME: &str =
            "disks::needs_unix_tools::long_sweep_shows_progress_on_a_terminal_despite_output_capture";
        const CHILD: &str = "GORUMS_ON_A_TERMINAL";

        if std::env::var_os(CHILD).is_some() {
            one_seed().run(async |_| std::thread::sleep(5 * SECOND));
            return;
        }

        // The `script` utility runs the child process on a pseudo-terminal.
        let test =
            format!("'{}' --include-ignored --exact {NAME}", std::env::current_exe().unwrap().display());
        let output = Command::new("script")
            .args(["--quiet", "--command", &test, "/dev/null"])
            .env(CHILD, "1")
            .output();

        let stdout = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(stdout.contains(&format!("{NAME}: 0 of 1 seeds passed after")), "{stdout}");
    }
}

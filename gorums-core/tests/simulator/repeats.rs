//! Tests that a seed always produces the same run.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use gorums::Server;
use gorums::testing::sim::{self, Simulation};
use gorums::testing::{Cluster, Traffic};
use tokio::time::Instant;

use crate::register::{self, Bug, Disk, RegisterClient, RegisterServer};
use crate::{MS, one_seed};

/// The environment variable that marks the child process.
const CHILD: &str = "GORUMS_PRINT_FINGERPRINTS";

#[test]
fn another_process_gets_the_same_traces() {
    let report = Simulation::new().seeds(3).run(async |sim| register::script(sim, Bug::None).await);
    let fingerprints: Vec<_> = report.fingerprints().collect();
    let line = format!("fingerprints: {fingerprints:?}");
    if std::env::var_os(CHILD).is_some() {
        return eprintln!("{line}");
    }

    let distinct: BTreeSet<_> = fingerprints.iter().map(|(_, fingerprint)| fingerprint).collect();
    assert_eq!(distinct.len(), fingerprints.len(), "each seed should produce a different trace");

    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--nocapture", "--exact", "repeats::another_process_gets_the_same_traces"]).env(CHILD, "1");
    let stderr = String::from_utf8(child.output().unwrap().stderr).unwrap();
    assert!(stderr.contains(&line), "expected {line} in the child's output: {stderr}");
}

#[test]
fn check_repeats_shows_where_two_runs_diverge() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let script = async |_| {
        sim::note("the same");
        sim::note(format_args!("run {}", RUNS.fetch_add(1, Relaxed)));
    };

    let failure = one_seed().check_repeats().try_run(script).unwrap_err();

    let expected = "diverge at line 2 of their traces:\n  both:       0.000  the script: the same\n  \
                    first:      0.000  the script: run 0\n  second:     0.000  the script: run 1";
    assert!(failure.reason().contains(expected), "{failure}");
}

/// Random ids must not change the length of the compressed headers, and with it the transfer time.
#[test]
fn cluster_timing_is_reproducible_on_a_slow_link() {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let server = |_| Server::builder().add_service(RegisterServer::new(Disk::default()));
            let mut cluster = Cluster::in_memory(1, server).await;
            cluster.faults(1).set_both(Traffic::Link { delay: 5 * MS, bits_per_second: 8_000 });

            let start = Instant::now();
            cluster.configuration().read(()).all().await.unwrap();
            start.elapsed()
        })
    };

    let times: BTreeSet<_> = (0..20).map(|_| run()).collect();
    assert_eq!(times.len(), 1, "{times:?}");
}

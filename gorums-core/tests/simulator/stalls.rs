//! Tests how a failure report describes clients that make no progress.

use std::cell::Cell;

use gorums::testing::sim::{self, Failure, Workload};
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{Bug, OneCopy, Op, RegisterClient, add_node};
use crate::tiers::{NEMESIS_TIME, crashes, run_gated, short_nemesis, workload};
use crate::{MS, one_seed};

#[derive(Clone, Copy, Debug)]
enum Phase {
    Outage,
    Calm,
}

/// Runs one client whose operations all fail in `phase`. `error` receives the number of earlier failures.
fn stall(phase: Phase, error: fn(usize) -> String) -> Failure {
    let result = one_seed().shrink(false).try_run(async move |sim| {
        let [leader, _] = [1, 2].map(|id| idle_node(&sim, id));
        let workload = Workload::new().read(|_| Op::Read).clients(1);
        let workload = workload.nemesis(crashes().among([&leader]));
        let failures = Cell::new(0);

        let tolerated = usize::from(matches!(phase, Phase::Outage));
        run_gated(&sim, workload.tolerates(tolerated), async move |_, _| {
            if sim::elapsed() <= NEMESIS_TIME {
                return Err(format!("a fault at {:?}", sim::elapsed()).into());
            }
            if matches!(phase, Phase::Outage) && leader.is_up() {
                return Ok(());
            }
            Err(error(failures.replace(failures.get() + 1)).into())
        })
        .await;
    });
    result.unwrap_err()
}

#[test]
fn stall_report_shows_each_distinct_error_once() {
    for phase in [Phase::Outage, Phase::Calm] {
        let failure = stall(phase, |count| match count {
            0 => "the disk is full".to_owned(),
            _ if count.is_multiple_of(2) => "no leader".to_owned(),
            _ => "timed out".to_owned(),
        });

        for error in ["the disk is full", "no leader", "timed out"] {
            assert_eq!(failure.reason().matches(error).count(), 1, "{phase:?}: {failure}");
        }
        assert!(!failure.reason().contains("more errors"), "{phase:?}: {failure}");
    }
}

#[test]
fn stall_report_keeps_the_first_of_many_errors() {
    for phase in [Phase::Outage, Phase::Calm] {
        let failure = stall(phase, |count| format!("attempt {count} failed"));

        let reason = failure.reason();
        assert_eq!(reason.matches("other error: ").count(), 5, "{phase:?}: {failure}");
        assert!(reason.contains("other error: attempt 0 failed"), "{phase:?}: {failure}");
        assert!(reason.contains("see the trace for more errors"), "{phase:?}: {failure}");
    }
}

#[test]
fn client_stuck_in_setup_is_reported_with_its_last_call() {
    let result = one_seed().shrink(false).try_run(async |sim| {
        let nodes = [1, 2, 3].map(|id| add_node(&sim, id, Bug::None));
        let workload = workload::<OneCopy>(short_nemesis().only([])).tolerates(0).clients(1);

        let clients = sim.workload(workload, async |client| {
            let nodes = client.host().configuration().connect().await?;
            sleep(200 * MS).await;
            nodes.read(()).no_timeout().wait_for_ready(true).all().await?;
            unreachable!("node 3 never replies");
        });
        tokio::join!(biased; clients, async {
            sleep(150 * MS).await;
            nodes[2].pause();
        });
    });

    let failure = result.unwrap_err();
    assert!(
        failure.reason().contains("client1 is stuck before `Client::run`; last call: Read #1"),
        "{failure}"
    );
    assert!(failure.reason().contains("with no reply from node3"), "{failure}");
}

//! Tests which faults a failure report lists, and the times that it gives for them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use gorums::testing::sim::{self, Failure, FaultKind, Model, Nemesis, Simulation, Workload};
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{Bug, OneCopy, Op, RegisterClient, add_node};
use crate::{MS, SECOND};

/// Returns the first and last time in a report's line, in seconds.
fn times(fault: &str) -> (f64, f64) {
    let (times, _) = fault.split_once(" s: ").unwrap();
    let times: Vec<f64> = times.split(' ').filter_map(|word| word.parse().ok()).collect();
    (times[0], times[times.len() - 1])
}

/// Each client that runs makes the failure need one more crash.
#[test]
fn faults_that_only_an_idle_client_needed_are_not_listed() {
    let result = Simulation::new().fixed_seeds(1..21).try_run(async |sim| {
        let node = idle_node(&sim, 1);
        let clients = Rc::new(Cell::new(0));
        let running = clients.clone();

        let nemesis = Nemesis::during(4 * SECOND).only([FaultKind::Crash]);
        let workload = Workload::<OneCopy>::new().write(Op::Write).clients(2).nemesis(nemesis);
        let register = RefCell::new(OneCopy::default());
        sim.workload(workload, async move |client| {
            running.set(running.get() + 1);
            client.run(async |op| sim::Result::Ok(register.borrow_mut().apply(&op))).await
        })
        .await;

        assert!(node.starts() < 2 + clients.get());
    });

    let failure = result.unwrap_err();
    assert_eq!(failure.faults().len(), 1, "{failure}");
}

/// Returns the report of a run in which a client keeps sending requests under `nemesis`.
fn report_of(seed: u64, nemesis: fn() -> Nemesis) -> Failure {
    let simulation = Simulation::new().fixed_seeds(seed..seed + 1).latency(MS..=MS).shrink(false);
    let result = simulation.try_run(async move |sim| {
        add_node(&sim, 1, Bug::None);
        sim.host("alice", async |host| {
            let nodes = host.configuration().timeout(20 * MS).connect_lazy()?;
            loop {
                let _ = nodes.read(()).all().await;
                sleep(10 * MS).await;
            }
        });

        sleep(100 * MS).await;
        sim.nemesis(nemesis()).await;
        sleep(2 * SECOND).await;
        panic!("fail on purpose, to get the list of faults");
    });
    result.unwrap_err()
}

#[test]
fn delay_lasts_until_its_messages_have_arrived() {
    /// More than the latency, and than the time by which a host may notice a message late.
    const SLACK: f64 = 0.04;
    let mut delayed = 0;

    for seed in 1..=4 {
        let failure = report_of(seed, || Nemesis::during(SECOND).only([FaultKind::Delay, FaultKind::Jitter]));
        let faults: Vec<_> = failure.faults().iter().map(|fault| times(fault)).collect();

        for line in failure.trace().to_string().lines() {
            let Some((_, arrived)) = line.rsplit_once("(arrived ") else { continue };
            let arrived: f64 = arrived.trim_end_matches(')').parse().unwrap();
            let sent: f64 = line.split_whitespace().next().unwrap().parse().unwrap();

            if arrived > sent + SLACK {
                let is_explained = faults.iter().any(|(start, end)| (*start..end + SLACK).contains(&arrived));
                assert!(is_explained, "{line}\n{failure}");
                delayed += 1;
            }
        }
    }

    assert!(delayed > 0, "no message was delayed");
}

#[test]
fn instant_restart_has_a_single_time() {
    let mut restarts = 0;

    for seed in 1..=4 {
        let result = Simulation::new().fixed_seeds(seed..seed + 1).shrink(false).try_run(async |sim| {
            idle_node(&sim, 1);
            sim.nemesis(Nemesis::during(SECOND).only([FaultKind::Crash]).longest(Duration::ZERO)).await;
            panic!("fail on purpose, to get the list of faults");
        });

        for fault in result.unwrap_err().faults() {
            assert_eq!(fault.split(' ').skip(2).take(3).collect::<Vec<_>>(), ["s:", "node1", "restarts"]);
            restarts += 1;
        }
    }

    assert!(restarts > 0, "no node restarted");
}

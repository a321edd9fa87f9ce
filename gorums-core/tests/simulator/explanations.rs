//! Tests that the faults in an exploring run's failure report agree with its trace.

use gorums::Server;
use gorums::testing::sim::{Failure, FaultKind, Nemesis, Simulation};
use tokio::time::sleep;

use crate::exploration::RunKinds;
use crate::register::{Bug, Disk, Op, RegisterServer, execute};
use crate::{MS, SECOND};

/// Explores three nodes that write to one another, and fails at the end, so that the report lists every fault.
fn explore(seed: u64) -> Failure {
    explore_with(seed, || Nemesis::during(3 * SECOND))
}

fn explore_with(seed: u64, nemesis: fn() -> Nemesis) -> Failure {
    let kinds = RunKinds::default();
    let simulation = Simulation::new().fixed_seeds(seed..seed + 1).explore().shrink(false);

    let result = simulation.try_run(async move |sim| {
        let is_exploring = kinds.is_exploring(&sim);
        for id in 1..=3 {
            sim.node(id, async move |host| {
                let others = host.configuration().timeout(300 * MS).connect_lazy()?.without([id]);
                tokio::spawn(async move {
                    loop {
                        sleep(200 * MS).await;
                        drop(execute(&others, Op::Write(1), Bug::None).await);
                    }
                });
                host.serve(Server::builder().add_service(RegisterServer::new(Disk::default()))).await
            });
        }

        sim.nemesis(nemesis()).await;
        assert!(!is_exploring, "the exploring run has ended");
    });
    result.unwrap_err()
}

/// Splits a report's line into the fault's start, in milliseconds, and its description.
fn parse(fault: &str) -> (u64, &str) {
    let (times, text) = fault.split_once(" s: ").unwrap();
    (to_ms(times.split(' ').nth(1).unwrap()), text)
}

fn to_ms(seconds: &str) -> u64 {
    seconds.replace('.', "").parse().unwrap()
}

/// Returns the lines of the trace that contain `text`, each with its time in milliseconds.
fn find<'a>(trace: &'a str, text: &str) -> Vec<(u64, &'a str)> {
    let lines = trace.lines().filter(|line| line.contains(text));
    lines.map(|line| (to_ms(line.split_whitespace().next().unwrap()), line)).collect()
}

#[test]
fn delayed_fault_says_how_long_after_its_trigger_it_came() {
    let mut delayed = 0;

    for failure in (1..=10).map(explore) {
        let trace = failure.trace().to_string();
        for fault in failure.faults() {
            let (start, text) = parse(fault);
            let Some((_, trigger)) = text.rsplit_once(", ") else { continue };
            let (delay, from, to, method) = match trigger.split(' ').collect::<Vec<_>>()[..] {
                ["just", "as", from, "sends", to, method] => (0, from, to, method),
                [delay, "ms", "after", from, "sends", to, method] => (to_ms(delay), from, to, method),
                _ => continue,
            };

            let requests = find(&trace, &format!("{from} -> {to}: {method}"));
            assert!(requests.iter().any(|(sent, _)| sent + delay == start), "{fault}");
            delayed += usize::from(delay > 0);
        }
    }

    assert!(delayed > 0, "no fault was delayed");
}

#[test]
fn hold_only_begins_with_a_round_if_it_stopped_that_round_alone() {
    let mut headlines = 0;

    for failure in (1..=10).map(explore) {
        let trace = failure.trace().to_string();
        for fault in failure.faults() {
            let (_, text) = parse(fault);
            let [method, "from", caller, "reached", ..] = text.split(' ').collect::<Vec<_>>()[..] else {
                continue;
            };

            let (number, _) = fault.split_once(' ').unwrap();
            let held = find(&trace, &format!("(held by fault {number},"));
            for (_, line) in &held {
                assert!(line.contains(&format!("{caller} -> ")), "{fault}\n{line}");
                assert!(line.contains(&format!(": {method} #")), "{fault}\n{line}");
            }
            headlines += usize::from(!held.is_empty());
        }
    }

    assert!(headlines > 0, "no hold began with its round");
}

/// With only these faults, a message that is under way for long has been stopped by an earlier one.
#[test]
fn trace_names_the_first_fault_that_stopped_a_message() {
    const MAX_LATENCY_MS: u64 = 50;
    let nemesis = || Nemesis::during(3 * SECOND).only([FaultKind::Hold, FaultKind::Cut]);
    let mut marked = 0;

    for failure in (1..=20).map(|seed| explore_with(seed, nemesis)) {
        let trace = failure.trace().to_string();
        for fault in failure.faults() {
            let (start, _) = parse(fault);
            let (number, _) = fault.split_once(' ').unwrap();

            for (sent, line) in find(&trace, &format!("(held by fault {number},")) {
                assert!(start <= sent + MAX_LATENCY_MS, "{fault}\n{line}");
                marked += 1;
            }
        }
    }

    assert!(marked > 0, "no message was stopped");
}

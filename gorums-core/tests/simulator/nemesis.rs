//! Tests which faults a nemesis injects, and when.

use gorums::testing::sim::{self, FaultKind, Nemesis, Simulation};
use tokio::time::sleep;

use crate::machines::idle_node;
use crate::register::{Bug, RegisterClient, Value, add_node};
use crate::{MS, SECOND};

/// Returns how often the nemesis restarts a single node, summed over five seeds.
fn count_restarts(nemesis: fn() -> Nemesis) -> u64 {
    let report = Simulation::new().fixed_seeds(1..6).run(async move |sim| {
        let node = idle_node(&sim, 1);
        sim.nemesis(nemesis().mostly_bursts()).await;
        assert!(node.is_up());
        sim::count("restarts", u64::from(node.starts() - 1));
    });
    report.count("restarts")
}

#[test]
fn longer_run_has_more_faults() {
    let short = count_restarts(|| Nemesis::during(4 * SECOND));
    let long = count_restarts(|| Nemesis::during(80 * SECOND));

    assert!(short > 0, "{short} and {long}");
    assert!(long > 5 * short, "{short} and {long}");
}

#[test]
fn excluding_crashes_also_excludes_power_loss() {
    assert_eq!(count_restarts(|| Nemesis::during(20 * SECOND).without(FaultKind::Crash)), 0);
}

/// The run fails only if the node crashes in the same millisecond in which a write reply arrives. A randomly
/// timed crash would almost never hit that moment.
#[test]
fn crash_just_after_a_reply_is_found_and_shrunk() {
    let result = Simulation::new().fixed_seeds(1..51).try_run(async |sim| {
        let node = add_node(&sim, 1, Bug::None);
        sim.client("alice", async move |host| {
            let nodes = host.configuration().timeout(100 * MS).connect_lazy()?;
            while sim::elapsed() < 3 * SECOND {
                for _ in 0..10 {
                    let _ = nodes.read(()).all().await;
                    sleep(10 * MS).await;
                }

                if nodes.write(Value::default()).all().await.is_ok() {
                    let replied = sim::elapsed();
                    node.on_crash(move || assert_ne!(sim::elapsed(), replied));
                }
            }
            Ok(())
        });

        sim.nemesis(Nemesis::during(3 * SECOND).mostly_bursts()).await;
    });

    let failure = result.unwrap_err();
    let last = failure.faults().last().unwrap();
    assert!(last.contains("node1 restarts, just as alice"), "{failure}");
    assert!(failure.command().unwrap().contains("GORUMS_FAULTS="), "{failure}");
}

#[test]
fn calls_are_held_only_for_victims_and_only_while_the_nemesis_runs() {
    Simulation::new().fixed_seeds(1..9).must_reach(["a gap"]).check_repeats().run(async |sim| {
        let [_, victim] = [1, 2].map(|id| add_node(&sim, id, Bug::None));
        sim.client("alice", async |host| {
            let nodes = host.configuration().timeout(100 * MS).connect_lazy()?;
            while sim::elapsed() < 500 * MS {
                nodes.read(()).threshold(1).await?;
                sleep(50 * MS).await;
            }

            nodes.read(()).all().await?;
            Ok(())
        });

        let nemesis = Nemesis::during(500 * MS).only([FaultKind::Hold]).among([&victim]).mostly_bursts();
        sim.nemesis(nemesis).await;

        let was_held = sim.trace().to_string().contains("is held, just as alice calls Read");
        sim::count("a gap", was_held.into());
    });
}

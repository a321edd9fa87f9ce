//! Tests that a sweep fails if it has checked nothing, and only then.

use std::process::Command;

use gorums::testing::sim::{self, FaultKind, Model, Nemesis, Sim, Simulation};

use crate::SECOND;
use crate::machines::idle_node;
use crate::register::{OneCopy, Op};

fn three_seeds() -> Simulation {
    Simulation::new().fixed_seeds(1..4)
}

#[track_caller]
fn assert_gap(expected: &str, script: impl AsyncFn(Sim) + Send + Sync + 'static) {
    let failure = three_seeds().try_run(script).unwrap_err();
    assert_eq!(failure.seed(), None, "{failure}");
    assert!(failure.reason().contains(expected), "{failure}");
}

/// Records a successful read, and a write that is refused unless `is_written`.
fn read_and_write(sim: &Sim, is_written: bool) {
    let history = sim.history::<OneCopy>();
    history.invoke(Op::Read).returned(0);

    let write = history.invoke(Op::Write(1));
    if is_written { write.returned(1) } else { write.failed("refused") }
}

/// A model whose reads and writes are of one kind: a read adds zero.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Sum(u64);

impl Model for Sum {
    type Op = u64;
    type Output = u64;

    fn apply(&mut self, amount: &u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

#[test]
fn empty_history_fails_even_beside_a_full_one() {
    assert_gap("the history is empty", async |sim| drop(sim.history::<OneCopy>()));
    assert_gap("Sum`", async |sim| {
        sim.history::<Sum>();
        read_and_write(&sim, true);
    });
}

#[test]
fn nemesis_without_hosts_fails() {
    const GAP: &str = "no hosts to target";

    assert_gap(GAP, async |sim| {
        sim.nemesis(Nemesis::during(SECOND)).await;
        idle_node(&sim, 1);
        sim.nemesis(Nemesis::during(SECOND)).await;
    });
    assert_gap(GAP, async |sim| {
        idle_node(&sim, 1);
        sim.nemesis(Nemesis::during(SECOND).among([])).await;
    });
    assert_gap(GAP, async |sim| {
        sim.client("alice", async |_| Ok(()));
        sim.nemesis(Nemesis::during(SECOND).only([FaultKind::Crash])).await;
    });
}

#[test]
fn kind_of_operation_that_never_succeeds_fails_unless_expected() {
    assert_gap("no Read ever succeeded", async |sim| sim.history::<OneCopy>().invoke(Op::Read).failed("no"));

    let script = async |sim: Sim| read_and_write(&sim, false);
    assert_gap(r#"may_always_fail(["Write"])"#, script);
    three_seeds().may_always_fail(["Read"]).try_run(script).unwrap_err();
    three_seeds().may_always_fail(["Write"]).run(script);
}

#[test]
fn successful_reads_do_not_stand_in_for_writes_of_the_same_kind() {
    assert_gap("no operation that changes the model ever succeeded", async |sim| {
        let history = sim.history::<Sum>();
        history.invoke(5).ambiguous("timed out");
        history.invoke(0).returned(0);
    });

    three_seeds().run(async |sim| sim.history::<Sum>().invoke(0).returned(0));
}

#[test]
fn agreement_without_a_comparison_fails_unless_expected() {
    let script = async |_| (1..=2).for_each(|key| sim::agree(key, "value"));
    assert_gap("`sim::agree` compared nothing", script);
    three_seeds().may_compare_nothing().run(script);
}

/// Checks something only in seed 3.
async fn lucky_in_one_seed(sim: Sim) {
    let is_lucky = sim.seed() == 3;
    read_and_write(&sim, is_lucky);
    sim::agree(0, "value");

    if is_lucky {
        sim::agree(0, "value");
        sim.history::<Sum>().invoke(1).returned(1);
        idle_node(&sim, 1);
    } else {
        sim.history::<Sum>();
    }
    sim.nemesis(Nemesis::during(SECOND)).await;
}

#[test]
fn one_seed_that_checks_something_is_enough() {
    let report = three_seeds().run(lucky_in_one_seed);
    assert_eq!(report.warnings(), [""; 0]);
}

#[test]
fn short_run_fails_only_an_unsound_test_and_a_replay_never_does() {
    const NAME: &str = "sweeps::short_run_fails_only_an_unsound_test_and_a_replay_never_does";
    const CHILD: &str = "GORUMS_WITH_FEW_SEEDS";

    if std::env::var_os(CHILD).is_some() {
        let sound = Simulation::new().seeds(3).try_run(lucky_in_one_seed).is_ok();
        let unsound = Simulation::new().seeds(3).try_run(async |sim| read_and_write(&sim, false)).is_ok();
        return eprintln!("passed: {:?}", [sound, unsound]);
    }

    for (variable, expected) in [("GORUMS_SEEDS", [true, false]), ("GORUMS_SEED", [true, true])] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--nocapture", "--exact", NAME]).env_remove("GORUMS_SEED");
        let output = child.env(CHILD, "1").env(variable, "2").output().unwrap();

        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.contains(&format!("passed: {expected:?}")), "{variable}: {stderr}");
    }
}

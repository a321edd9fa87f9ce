//! Tests for `Simulation::explore`: its runs, its reports, and the limits that it obeys.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::Server;
use gorums::testing::sim::{self, Failure, FaultKind, Host, Model, Nemesis, Sim, Simulation, Workload};
use tokio::time::sleep;

use crate::register::{self, Bug, Disk, OneCopy, Op, RegisterServer, add_node, execute};
use crate::workloads::add_polling_node;
use crate::{MS, SECOND, one_seed};

/// How long the nemesis runs, which also determines the length of an exploring run.
const FAULTY_TIME: Duration = Duration::from_secs(3);
/// The environment variable that marks a child process.
const CHILD: &str = "GORUMS_REPEAT_EXPLORATION";

/// Tells a seed's exploring runs from its ordinary run, which comes first.
#[derive(Default)]
pub struct RunKinds(Mutex<BTreeSet<u64>>);

impl RunKinds {
    /// Call it once per run. It mistakes a repetition of the ordinary run for an exploring one.
    pub fn is_exploring(&self, sim: &Sim) -> bool {
        !self.0.lock().unwrap().insert(sim.seed())
    }
}

fn workload(nemesis: Nemesis) -> Workload<OneCopy> {
    Workload::new().read(|_| Op::Read).write(Op::Write).nemesis(nemesis)
}

fn add_nodes(sim: &Sim) -> [Host; 3] {
    [1, 2, 3].map(|id| add_node(sim, id, Bug::None))
}

/// Runs the register's clients, and returns whether the run was an exploring one. Only such a run has `bug`,
/// so that the ordinary run cannot find it first.
async fn run_clients(sim: &Sim, workload: Workload<OneCopy>, bug: Bug) -> bool {
    // In an ordinary run, the clients start their first operations immediately.
    let began = sim::elapsed();
    let is_exploring = Rc::new(Cell::new(true));
    let flag = is_exploring.clone();

    sim.workload(workload, async move |client| {
        let nodes = client.host().configuration().timeout(SECOND).connect_lazy()?;
        let run = async |op| {
            flag.set(flag.get() && sim::elapsed() > began);
            execute(&nodes, op, if flag.get() { bug } else { Bug::None }).await
        };
        client.run(run).await
    })
    .await;
    is_exploring.get()
}

/// Explores the correct register, and returns the lines about faults in the exploring runs' traces.
fn explored_faults(nemesis: fn(&[Host; 3]) -> Nemesis) -> Vec<String> {
    let lines = Arc::new(Mutex::new(Vec::new()));
    let shared = lines.clone();

    Simulation::new().fixed_seeds(1..3).explore().run(async move |sim| {
        let nodes = add_nodes(&sim);
        if run_clients(&sim, workload(nemesis(&nodes)), Bug::None).await {
            let trace = sim.trace().to_string();
            let faults = trace.lines().filter(|line| line.contains("** ") && !line.contains("calm phase"));
            shared.lock().unwrap().extend(faults.map(str::to_owned));
        }
    });

    let lines = lines.lock().unwrap().clone();
    assert!(!lines.is_empty(), "no fault was injected");
    lines
}

fn find_missing_write_back() -> Failure {
    let result = Simulation::new().fixed_seeds(1..21).explore().try_run(async |sim| {
        add_nodes(&sim);
        run_clients(&sim, workload(Nemesis::during(FAULTY_TIME)), Bug::NoWriteBack).await;
    });
    result.unwrap_err()
}

/// With exploration, `check_repeats` compares each run with the replay of its plan.
#[test]
fn correct_register_passes_and_its_plans_replay_exactly() {
    let report = Simulation::new().seeds(2).explore().check_repeats().run(async |sim| {
        add_node(&sim, 1, Bug::None);
        add_node(&sim, 2, Bug::None);
        add_polling_node(&sim, 3);

        let nemesis = Nemesis::during(FAULTY_TIME).crash_clients().skew_clocks(SECOND);
        let nemesis = nemesis.among(sim.hosts().iter().take(2));
        run_clients(&sim, workload(nemesis), Bug::None).await;
    });

    let printed = report.to_string();
    assert!(printed.contains("\nexploration: "), "{printed}");
    assert!(!printed.contains(" 0 paced operations"), "{printed}");
}

#[test]
fn plans_with_client_crashes_replay_exactly() {
    Simulation::new().seeds(2).explore().check_repeats().run(async |sim| {
        add_nodes(&sim);
        run_clients(&sim, workload(Nemesis::during(FAULTY_TIME).crash_clients()), Bug::None).await;
    });
}

#[test]
fn ordinary_run_comes_first_and_is_unchanged() {
    let fingerprints = |simulation: Simulation| {
        let all = Arc::new(Mutex::new(Vec::new()));
        let shared = all.clone();
        simulation.run(async move |sim| {
            add_nodes(&sim);
            run_clients(&sim, workload(Nemesis::during(SECOND)), Bug::None).await;
            shared.lock().unwrap().push(sim.trace().fingerprint());
        });
        all.lock().unwrap().clone()
    };

    let ordinary = fingerprints(one_seed());
    let explored = fingerprints(one_seed().explore());

    assert_eq!(ordinary, explored[..1]);
    assert!(explored.len() > 1);
}

#[test]
fn failure_shrinks_is_explained_and_repeats_in_another_process() {
    const NAME: &str = "exploration::failure_shrinks_is_explained_and_repeats_in_another_process";

    let failure = find_missing_write_back();
    let fingerprint = format!("fingerprint: {}", failure.trace().fingerprint());
    if std::env::var_os(CHILD).is_some() {
        return eprintln!("{fingerprint}");
    }
    eprintln!("{failure}");

    assert!(failure.reason().contains("not linearizable"), "{failure}");
    assert!(failure.faults().len() <= 4, "{failure}");
    assert!(failure.faults().iter().any(|fault| fault.contains(" reached only node")), "{failure}");
    assert!(failure.trace().to_string().contains("(held by fault #"), "{}", failure.trace());

    let diagram = std::fs::read_to_string(failure.diagram().unwrap()).unwrap();
    assert!(diagram.contains("(held by fault #"), "the diagram should mark the blocked messages");

    let command = failure.command().unwrap();
    assert!(command.matches(",op=").count() <= 8, "{command}");

    let variables = command.split(' ').take(2).map(|word| word.split_once('=').unwrap());
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output =
        child.args(["--nocapture", "--exact", NAME]).envs(variables).env(CHILD, "1").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains(&fingerprint), "expected {fingerprint} in the child's output: {stderr}");
}

#[test]
fn only_restricts_the_kinds_of_faults() {
    for line in explored_faults(|_| Nemesis::during(FAULTY_TIME).only([FaultKind::Hold])) {
        assert!(line.ends_with(" is held") || line.ends_with(" ends"), "{line}");
    }
    for line in explored_faults(|_| Nemesis::during(FAULTY_TIME).only([FaultKind::Crash])) {
        assert!(line.ends_with(" crashes") || line.ends_with(" starts again"), "{line}");
    }
}

#[test]
fn without_excludes_a_kind_of_fault() {
    let nemesis = |_: &_| Nemesis::during(FAULTY_TIME).without(FaultKind::Crash).without(FaultKind::Hold);
    for line in explored_faults(nemesis) {
        assert!(!line.contains("starts again"), "{line}");
        assert!(!line.contains(" is held"), "{line}");
    }
}

#[test]
fn among_spares_the_other_hosts() {
    let nemesis = |nodes: &[Host; 3]| {
        Nemesis::during(FAULTY_TIME)
            .only([FaultKind::Crash, FaultKind::Hold, FaultKind::Cut])
            .among(&nodes[..1])
    };

    for line in explored_faults(nemesis).iter().filter(|line| !line.ends_with(" ends")) {
        let is_about_node1 =
            ["** node1 ", "from node1 to", "to node1 is", "between node1 and", "and node1 is"];
        assert!(is_about_node1.iter().any(|text| line.contains(text)), "{line}");
    }
}

#[test]
fn longest_limits_each_hold() {
    let lines = explored_faults(|_| Nemesis::during(FAULTY_TIME).only([FaultKind::Hold]).longest(30 * MS));

    let time = |line: &str| line.split_whitespace().next().unwrap().parse::<f64>().unwrap();
    for (index, line) in lines.iter().enumerate() {
        let Some((fault, _)) = line.split_once("** ").unwrap().1.split_once(':') else { continue };
        let end = lines[index..].iter().find(|line| line.ends_with(&format!("{fault} ends"))).unwrap();
        assert!(time(end) - time(line) < 0.031, "{line}\n{end}");
    }
}

/// With a single client, nothing can overtake a stranded operation, so its hold lasts as long as the explorer's
/// patience.
#[test]
fn patience_grows_with_the_recovery_time() {
    let slowest_operation = |recovery_time: Duration| {
        let longest = Arc::new(Mutex::new(Duration::ZERO));
        let shared = longest.clone();

        Simulation::new().fixed_seeds(1..7).explore().run(async move |sim| {
            add_nodes(&sim);
            let nemesis = Nemesis::during(FAULTY_TIME).only([FaultKind::Hold]);
            let workload = workload(nemesis).clients(1).recovery_time(recovery_time);

            let longest = shared.clone();
            sim.workload(workload, async move |client| {
                let nodes = client.host().configuration().timeout(200 * SECOND).connect_lazy()?;
                let timed = async |op| {
                    let began = sim::elapsed();
                    let result = execute(&nodes, op, Bug::None).await;
                    let mut longest = longest.lock().unwrap();
                    *longest = sim::elapsed().saturating_sub(began).max(*longest);
                    result
                };
                client.run(timed).await
            })
            .await;
        });
        *longest.lock().unwrap()
    };

    assert!(slowest_operation(4 * SECOND) < 10 * SECOND);
    assert!(slowest_operation(200 * SECOND) > 10 * SECOND);
}

#[gorums_macros::service(package = "test")]
trait Sequence {
    #[multicast]
    async fn next(&self, number: u64);
}

/// Checks that numbers arrive in order, and notes when one is missing.
#[derive(Default)]
struct Follower(Mutex<u64>);

const GAP: &str = "a one-way message was lost";

impl Sequence for Follower {
    async fn next(&self, number: u64) {
        let last = std::mem::replace(&mut *self.0.lock().unwrap(), number);
        assert!(number > last, "{number} arrived after {last}");
        if number > last + 1 {
            sim::reached(GAP);
        }
    }
}

#[test]
fn one_way_messages_are_held_and_lost_but_never_reordered() {
    let report = Simulation::new().seeds(3).explore().must_reach([GAP]).run(async |sim| {
        for id in 1..=3 {
            sim.node(id, async |host| {
                host.serve(Server::builder().add_service(SequenceServer::new(Follower::default()))).await
            });
        }

        sim.client("leader", async |host| {
            let nodes = host.configuration().connect_lazy()?;
            for number in 1..=100 {
                drop(nodes.next(number).send());
                sleep(20 * MS).await;
            }
            Ok(())
        });
        sim.nemesis(Nemesis::during(2 * SECOND).only([FaultKind::Hold, FaultKind::Cut])).await;
    });

    assert!(!report.to_string().contains("blocked links 0 times"), "{report}");
}

#[test]
fn custom_faults_are_injected() {
    let lines = explored_faults(|_| {
        Nemesis::during(FAULTY_TIME).only([]).custom("compaction", async |_, time| sleep(time).await)
    });
    assert!(lines.iter().any(|line| line.contains("compaction at node")), "{lines:?}");
}

#[test]
fn max_down_limits_crashes() {
    const CRASHED: &str = "a node crashed in an exploring run";

    Simulation::new().fixed_seeds(1..4).explore().must_reach([CRASHED]).run(async |sim| {
        let recovering = Rc::new(Cell::new(None));
        for id in 1..=3 {
            let disk = Disk::default();
            let recovering = recovering.clone();
            sim.node(id, async move |host| {
                if host.starts() > 1 {
                    let other = recovering.replace(Some(id)).filter(|other| *other != id);
                    assert_eq!(other, None, "node{id} crashed while another node was recovering");
                    sleep(50 * MS).await;
                    recovering.set(None);
                }
                host.recovered();
                host.serve(Server::builder().add_service(RegisterServer::new(disk.clone()))).await
            });
        }

        let nemesis = Nemesis::during(FAULTY_TIME).only([FaultKind::Crash]).max_down(1);
        let is_exploring = run_clients(&sim, workload(nemesis), Bug::None).await;
        if is_exploring && sim.hosts().iter().any(|host| host.starts() > 1) {
            sim::reached(CRASHED);
        }
    });
}

#[test]
fn script_without_a_workload_keeps_its_duration_and_replays_exactly() {
    let report = Simulation::new().seeds(2).explore().check_repeats().run(async |sim| {
        register::script(sim.clone(), Bug::None).await;

        assert_eq!(sim::elapsed(), 3 * SECOND);
        assert!(sim.hosts().iter().take(3).all(Host::is_up));
    });

    let printed = report.to_string();
    assert!(printed.contains("rounds and 0 paced operations"), "{printed}");
}

#[test]
fn workload_is_explored_after_another_nemesis() {
    const EXPLORED: &str = "the workload was explored";

    Simulation::new().fixed_seeds(1..3).explore().must_reach([EXPLORED]).run(async |sim| {
        add_nodes(&sim);
        sim.nemesis(Nemesis::during(100 * MS)).await;
        if run_clients(&sim, workload(Nemesis::during(SECOND)), Bug::None).await {
            sim::reached(EXPLORED);
        }
    });
}

#[test]
fn summary_says_if_there_was_nothing_to_explore() {
    let report = one_seed().explore().run(async |_| {});
    assert!(report.to_string().contains("exploration: nothing was explored"), "{report}");
}

#[test]
fn summary_says_if_the_nemesis_forbids_holding_or_losing_messages() {
    let summary = |kinds: &'static [FaultKind]| {
        let report = one_seed().explore().run(async move |sim| {
            add_nodes(&sim);
            sim.nemesis(Nemesis::during(100 * MS).only(kinds.iter().copied())).await;
        });
        report.to_string()
    };

    assert!(summary(&[FaultKind::Crash, FaultKind::Partition]).contains("could not hold or lose messages"));
    assert!(summary(&[FaultKind::Cut]).contains("could not hold messages"));
    assert!(summary(&[FaultKind::Hold]).contains("could not lose messages"));
    assert!(!summary(&[FaultKind::Hold, FaultKind::Cut]).contains("could not"));
}

/// How many operations the checks have applied to a [`Digest`].
static APPLIED: AtomicUsize = AtomicUsize::new(0);

/// A model in which every order of the operations leads to a different state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Digest(u64);

impl Model for Digest {
    type Op = u64;
    type Output = u64;

    fn apply(&mut self, number: &u64) -> u64 {
        APPLIED.fetch_add(1, Relaxed);
        self.0 = self.0.wrapping_mul(1_000_003).wrapping_add(*number);
        self.0
    }
}

#[test]
fn checking_a_history_counts_towards_the_budget() {
    let kinds = RunKinds::default();

    let report = one_seed().explore().run(async move |sim| {
        add_nodes(&sim);
        sim.nemesis(Nemesis::during(SECOND)).await;

        // No order explains the last result, but a check cannot try them all.
        let history = sim.history::<Digest>();
        history.invoke(1).returned(1);
        if kinds.is_exploring(&sim) {
            (2..30).for_each(|number| history.invoke(number).ambiguous("timed out"));
            history.invoke(1).returned(0);
        }
    });

    // An unlimited check applies several hundred thousand operations.
    assert!(APPLIED.load(Relaxed) < 20_000, "{APPLIED:?}");
    assert!(report.to_string().contains("is undecided"), "{report}");
}

//! Tests what makes a run fail, and what the failure report contains.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;

use futures_util::FutureExt;
use gorums::testing::Cluster;
use gorums::testing::sim::{self, Failure, FaultKind, Nemesis, Sim, Simulation};
use gorums::{NodeId, Server, ServerContext, Status};
use tokio::time::sleep;

use crate::register::{Bug, add_node};
use crate::{MS, SECOND, one_seed};

#[gorums_macros::service(package = "test")]
trait Checked {
    #[quorumcall]
    async fn store(&self, ctx: &ServerContext, text: String) -> Result<(), Status>;
}

/// A service that panics on node 3. A majority call succeeds without that node.
struct Node(NodeId);

impl Checked for Node {
    async fn store(&self, _: &ServerContext, text: String) -> Result<(), Status> {
        assert!(self.0 != 3, "node 3 got {text}");
        Ok(())
    }
}

fn failure_of(script: impl AsyncFn(Sim) + Send + Sync + 'static) -> Failure {
    one_seed().try_run(script).unwrap_err()
}

/// Returns the failure of a run in which a client adds `text` to the trace as a note and then stores it,
/// which makes node 3 panic.
fn failure_of_storing(text: &'static str) -> Failure {
    failure_of(async move |sim| {
        for id in 1..=3 {
            sim.node(id, async |host| {
                host.serve(Server::builder().add_service(CheckedServer::new(Node(host.id())))).await
            });
        }

        sim.client("alice", async move |host| {
            let nodes = host.configuration().connect().await?;
            sim::note(text);
            nodes.store(text.to_owned()).majority().await?;
            sleep(SECOND).await;
            Ok(())
        });
    })
}

#[test]
fn handler_panic_fails_the_run() {
    let failure = failure_of_storing("it");

    assert!(
        failure.reason().starts_with("node3 panicked at gorums-core/tests/simulator/failures.rs"),
        "{failure}"
    );
    assert!(failure.reason().contains("node 3 got it"), "{failure}");

    let command = failure.command().unwrap();
    assert!(command.starts_with("GORUMS_SEED=1 "), "{failure}");
    assert!(command.contains("-p gorums-core --test simulator"), "{failure}");

    let trace = failure.trace().to_string();
    assert!(trace.ends_with("panicked (still in flight at the end)\n"), "{trace}");
}

#[tokio::test(start_paused = true)]
async fn handler_panic_fails_a_cluster_unless_expected() {
    for is_expected in [false, true] {
        let server = |id| Server::builder().add_service(CheckedServer::new(Node(id)));
        let mut cluster = Cluster::in_memory(3, server).await;
        cluster.configuration().store("it".to_owned()).majority().await.unwrap();
        sleep(SECOND).await;

        if is_expected {
            assert_eq!(cluster.take_panics(), ["test.Checked.Store: node 3 got it"]);
        }
        let finished = AssertUnwindSafe(cluster.finish()).catch_unwind().await;
        assert_eq!(finished.is_ok(), is_expected);
    }
}

#[test]
fn panic_in_task_blocking_job_or_script_fails_the_run() {
    for place in ["task", "job", "script"] {
        let failure = failure_of(async move |sim| {
            sim.host("worker", async move |_| {
                tokio::spawn(async move { assert_ne!(place, "task") });
                tokio::task::spawn_blocking(move || assert_ne!(place, "job"));
                std::future::pending().await
            });
            sleep(SECOND).await;
            assert_ne!(place, "script");
        });

        assert!(failure.reason().contains(&format!("right: \"{place}\"")), "{failure}");
    }
}

#[test]
fn program_error_or_stuck_client_fails_the_run() {
    let failed = failure_of(async |sim| drop(sim.client("alice", async |_| Err("no luck".into()))));
    assert_eq!(failed.reason(), "the program on alice failed: no luck");

    let stuck = one_seed().time_limit(5 * SECOND).try_run(async |sim| {
        sim.client("bob", async |_| std::future::pending().await);
    });
    assert!(stuck.unwrap_err().reason().contains("these clients have not returned: bob"));
}

#[test]
fn unreached_state_fails_the_sweep() {
    let simulation = Simulation::new().fixed_seeds(1..4).must_reach(["second", "never"]);
    let script = async |sim: Sim| sim::count("second", (sim.seed() == 2).into());
    let failure = simulation.try_run(script).unwrap_err();
    assert!(failure.reason().starts_with("no seed reached [\"never\"]"), "{failure}");
}

#[test]
fn shrinking_keeps_only_the_relevant_faults() {
    let simulation = Simulation::new().fixed_seeds(1..51);
    let script = async |sim: Sim| {
        let nodes = [1, 2, 3].map(|id| add_node(&sim, id, Bug::None));
        sim.nemesis(Nemesis::during(SECOND).only([FaultKind::Crash, FaultKind::Cut, FaultKind::Delay])).await;
        assert!(nodes[0].starts() == 1 || nodes[2].starts() == 1, "both have crashed");
    };

    let failure = simulation.try_run(script).unwrap_err();

    let mut faults: Vec<_> = failure.faults().iter().map(|line| line.split_once("s: ").unwrap().1).collect();
    faults.sort_unstable();
    assert_eq!(faults, ["node1 is down", "node3 is down"], "{failure}");
    assert!(failure.command().unwrap().contains(" GORUMS_FAULTS="), "{failure}");
}

#[test]
fn shrinking_never_tries_the_same_faults_twice() {
    static RUNS: Mutex<Vec<u64>> = Mutex::new(Vec::new());

    let failure = failure_of(async |sim| {
        let node = add_node(&sim, 1, Bug::None);
        sim.nemesis(Nemesis::during(4 * SECOND).only([FaultKind::Crash]).longest(MS)).await;
        RUNS.lock().unwrap().push(sim.trace().fingerprint());
        assert!(node.starts() < 3);
    });

    let runs = RUNS.lock().unwrap();
    let distinct = runs.iter().collect::<BTreeSet<_>>().len();
    assert_eq!(failure.faults().len(), 2, "{failure}");
    // The only duplicate is the first run, which is repeated to check that its seed is reproducible.
    assert_eq!(runs.len(), distinct + 1, "{failure}");
}

#[test]
fn payloads_and_notes_are_escaped() {
    let failure = failure_of_storing("</text><script>alert(1)</script>\n    9.999  forged");

    let page = std::fs::read_to_string(failure.diagram().unwrap()).unwrap();
    assert!(page.contains("Store #1 {1: b&quot;&lt;/text&gt;&lt;script&gt;"), "{page}");
    assert!(!page.contains("<script"));
    assert!(!page.contains("http://"));
    assert!(!page.contains("https://"));

    assert!(!failure.trace().to_string().lines().any(|line| line.starts_with("    9.999")));
}

#[test]
fn line_separators_and_bidi_overrides_in_notes_are_escaped() {
    let failure = failure_of_storing("one\u{2028}two\u{202e}three");
    let page = std::fs::read_to_string(failure.diagram().unwrap()).unwrap();
    for text in [failure.trace().to_string(), page] {
        assert!(text.contains(r"one\u{2028}two\u{202e}three"), "{text}");
        assert!(!text.contains(['\u{2028}', '\u{202e}']), "{text}");
    }
}

/// Reruns this test binary under the name of an ordinary program, `hunt`, which prints the command to
/// reproduce a failure.
#[test]
fn repeat_command_outside_a_test_reruns_the_program() {
    const TEST: &str = "failures::repeat_command_outside_a_test_reruns_the_program";

    let test_binary = std::env::current_exe().unwrap();
    if test_binary.ends_with("hunt") {
        return eprintln!("{}", failure_of(async |_| panic!("found")).command().unwrap());
    }

    let target = tempfile::tempdir_in(test_binary.parent().unwrap()).unwrap();
    let arguments = format!(r"--nocapture --exact {TEST} 'it'\''s odd'");
    for (directory, package, start) in [
        ("debug", Some("lab"), "cargo run -p lab --bin hunt --"),
        ("release/examples", Some("lab"), "cargo run --release -p lab --example hunt --"),
        ("bin", None, "/bin/hunt"),
    ] {
        let program = target.path().join(directory).join("hunt");
        std::fs::create_dir_all(program.parent().unwrap()).unwrap();
        std::fs::hard_link(&test_binary, &program).unwrap();

        let mut command = std::process::Command::new(program);
        command.env_clear().env("TMPDIR", target.path()).envs(package.map(|name| ("CARGO_PKG_NAME", name)));
        let output = command.args(["--nocapture", "--exact", TEST, "it's odd"]).output().unwrap();

        let stderr = String::from_utf8(output.stderr).unwrap();
        let line = stderr.lines().find(|line| line.starts_with("GORUMS_SEED=1 ")).unwrap_or_default();
        // The program's path is quoted if it contains special characters.
        let line = line.replace("/hunt'", "/hunt");
        assert!(line.ends_with(&format!("{start} {arguments}")), "{stderr}");
    }
}

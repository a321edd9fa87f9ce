//! End-to-end tests with nodes running as processes, started by hand or by the stress test.
#![cfg(unix)]
#![allow(clippy::unwrap_used)]

mod disasters;

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use common::testing::{Process, diagnostics, founding, http, length, renewal, without_environment};

fn program() -> Command {
    without_environment(Command::new(env!("CARGO_BIN_EXE_tso")), "TSO_")
}

fn run(arguments: &[&str]) -> Output {
    program().args(arguments).output().unwrap()
}

fn text(output: &[u8]) -> &str {
    std::str::from_utf8(output).unwrap()
}

fn stress(arguments: &[&str]) {
    let output = run(&[&["stress"], arguments].concat());
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {out}{err}");
    eprintln!("{}: {}", arguments[0], out.lines().next().unwrap());
}

/// Starts a single-node cluster, stops it, deletes its log, and tries to start it again.
#[test]
fn node_refuses_to_start_without_log() {
    let data = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("tso-lost");
    let _ = std::fs::remove_dir_all(&data);
    let address = common::processes::free_addresses(1).unwrap().remove(0);
    let nodes = format!("1={address}");
    founding::init(program(), &data);

    let serve = ["--nodes", &nodes, "serve", "--until-stdin-closes", "--id", "1", "--data"];
    let mut node =
        program().args(serve).arg(&data).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let connected = || std::net::TcpStream::connect(&address).is_ok();
    while !connected() {
        assert!(node.try_wait().unwrap().is_none(), "the node exited during startup");
        std::thread::sleep(Duration::from_millis(20));
    }

    let output = run(&["--nodes", &nodes, "--timeout", "20s", "get", "3"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(text(&output.stdout).lines().count(), 3, "{output:?}");

    let status = run(&["--nodes", &nodes, "status"]);
    assert!(status.status.success(), "{status:?}");
    assert!(text(&status.stdout).contains("serving in term"), "{status:?}");

    drop(node.stdin.take());
    assert!(node.wait().unwrap().success());

    std::fs::remove_file(data.join("log.redb")).unwrap();
    let restart = program().args(serve).arg(&data).stdin(Stdio::null()).output().unwrap();
    assert_eq!(restart.status.code(), Some(1), "{restart:?}");
    assert!(text(&restart.stderr).contains("raft member replace"), "{restart:?}");
}

#[test]
fn nodes_start_a_cluster_only_after_init() {
    for size in [1, 3] {
        founding::check_cluster_needs_init(program, size, &["get"]);
    }
}

#[test]
fn wiped_nodes_are_rejected_with_or_without_init() {
    founding::check_wiped_nodes_are_rejected(program, &["get"]);
}

#[test]
fn serve_rejects_options_that_do_not_name_one_cluster() {
    founding::check_rejected_options(program);
}

#[test]
fn waiting_initial_member_names_the_absent_node_and_the_remedies() {
    founding::check_waiting_is_explained(program);
}

#[test]
fn late_initial_member_restores_the_quorum_after_init() {
    let outputs = founding::start_late_member(program, [&["get"]; 2]);
    let [before, after] = outputs.map(|output| output.split(' ').next().unwrap().parse::<u64>().unwrap());
    assert!(before < after, "{after} came after {before}");
}

#[test]
fn status_finds_unlisted_leader_and_metrics_count_calls() {
    let data = common::Directory::new(None, "tso-unlisted");
    let addresses = common::processes::free_addresses(4).unwrap();
    let nodes = format!("--nodes=1={},2={}", addresses[0], addresses[1]);

    let _running = [1, 2].map(|id| {
        founding::init(program(), data.path().join(id.to_string()));
        let mut serve = program();
        serve.args([
            &nodes,
            "serve",
            "--until-stdin-closes",
            "--id",
            &id.to_string(),
            "--http",
            &addresses[id + 1],
        ]);
        serve.arg("--data").arg(data.path().join(id.to_string()));
        Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null()))
    });

    for id in [1, 2] {
        // On a busy machine, an election may happen between the two commands, so try a few times.
        let is_served = |_| {
            assert!(run(&[&nodes, "--timeout=60s", "get"]).status.success());
            run(&[&format!("--nodes={id}={}", addresses[id - 1]), "status"]).status.success()
        };
        assert!((0..5).any(is_served), "through node {id}");
    }

    let counts_calls = |address: &String| {
        let (_, metrics) = http(address, "/metrics").unwrap();
        metrics
            .lines()
            .filter_map(|line| line.strip_prefix("tso_call_seconds_count "))
            .any(|count| count != "0")
    };
    assert!(addresses[2..].iter().any(counts_calls));
}

#[test]
fn leader_hands_over_on_sigterm_and_its_directory_is_recoverable() {
    let data = common::Directory::new(None, "tso-handover");
    let addresses = common::processes::free_addresses(3).unwrap();
    let directory = |id: usize| data.path().join(id.to_string()).display().to_string();
    let serve = |id: usize, nodes: &str| {
        founding::init_if_new(program(), directory(id));
        let mut serve = program();
        serve.args([
            nodes,
            "serve",
            "--until-stdin-closes",
            "--id",
            &id.to_string(),
            "--data",
            &directory(id),
        ]);
        Process::spawn(serve.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()))
    };
    let get = |nodes: &str| {
        let output = run(&[nodes, "--timeout=60s", "get"]);
        let first_word = text(&output.stdout).split(' ').next().unwrap();
        first_word.parse::<u64>().unwrap_or_else(|_| panic!("{output:?}"))
    };

    let nodes = format!("--nodes=1={},2={}", addresses[0], addresses[1]);
    let mut running = [1, 2].map(|id| serve(id, &nodes));
    let before = get(&nodes);

    let status = run(&[&nodes, "status"]);
    let line = text(&status.stdout).lines().find(|line| line.contains("serving in term")).unwrap();
    let leader = 1 + usize::from(line.contains(&addresses[1]));

    let process = &mut running[leader - 1].child;
    assert!(Command::new("kill").args(["-TERM", &process.id().to_string()]).status().unwrap().success());
    let log = std::io::read_to_string(process.stderr.take().unwrap()).unwrap();
    assert!(process.wait().unwrap().success());
    let (_, since) = log.rsplit_once("this node is the leader in term").unwrap();
    assert!(since.contains(" is the leader in term"), "the node did not log a successor: {log}");

    let stopped = directory(leader);
    let old_cluster = common::testing::disaster::old_cluster(program(), &stopped);
    let recover =
        || run(&["recover", "--data", &stopped, "--address", &addresses[2], "--old-cluster", &old_cluster]);
    let refused = recover();
    assert!(text(&refused.stderr).contains("stop all nodes first"), "{refused:?}");

    drop(running);
    let recovered = recover();
    assert!(text(&recovered.stderr).contains("--floor"), "{recovered:?}");
    assert!(text(&recovered.stdout).contains("`tso serve --id"), "{recovered:?}");
    let nodes = format!("--nodes={leader}={}", addresses[2]);
    let _recovered = serve(leader, &nodes);
    assert!(get(&nodes) > before);
}

#[test]
fn status_and_metrics_report_certificate_expiry() {
    diagnostics::check_certificates(program, "raft");
}

#[test]
fn status_and_metrics_report_rejected_tls_files() {
    diagnostics::check_rejected_files(program, "raft");
}

#[test]
fn certificates_are_renewed_and_ca_is_rotated_under_load() {
    renewal::renew_under_load(program, &["get"]);
}

#[test]
fn wildcard_address_needs_tls_or_insecure() {
    ::common::testing::exposure::check_wildcard_needs_tls_or_insecure(program, "TSO");
}

#[test]
fn node_with_rejected_files_is_not_ready_but_its_peers_are() {
    renewal::restart_with_rejected_files(program);
}

#[test]
fn renewal_must_cover_the_listed_and_the_saved_address() {
    renewal::renew_for_one_of_two_addresses(program);
}

#[test]
fn node_detects_deleted_directory() {
    let node = diagnostics::SingleNode::start(program, &[]);
    assert!(node.run(&["get"]).status.success());

    node.lose_directory();
    let status = node.run(&["status"]);
    assert!(!status.status.success(), "{status:?}");
    assert!(text(&status.stdout).contains("refuses calls"), "{status:?}");
}

#[test]
fn in_process_bench_needs_no_cluster() {
    let bench = run(&["bench", "--in-process", "--duration", "200ms", "--callers", "4"]);
    assert_eq!(bench.status.code(), Some(0), "{bench:?}");
}

#[test]
fn in_process_bench_says_that_it_ignores_the_cluster_id() {
    let id = format!("--cluster-id={}", gorums::ClusterId::random());

    let bench = run(&["bench", "--in-process", "--duration=1ms", "--callers=1", &id]);

    assert_eq!(bench.status.code(), Some(0), "{bench:?}");
    assert!(text(&bench.stderr).contains("--cluster-id is ignored"), "{bench:?}");
}

#[test]
fn status_reports_frozen_node() {
    diagnostics::SingleNode::start(program, &[]).freeze();
}

#[test]
fn reports_invalid_arguments_and_unreachable_nodes() {
    for (arguments, code, expected) in [
        (&["get"][..], 2, "no nodes specified: set --nodes"),
        (&["--nodes", "1=a:1", "get", "0"], 1, "the batch size must be between 1 and 65536"),
        (&["--nodes", "1=127.0.0.1:1", "--timeout", "500ms", "get"], 1, "no connection"),
        (&["--nodes", "2=a:1", "serve", "--id", "1", "--data", "/nowhere"], 2, "not listed in --nodes"),
        (&["--nodes", "1=127.0.0.1:1", "--timeout", "100ms", "status"], 1, ""),
        (&["get", "many"], 2, "many"),
        (&["status", "now"], 2, "now"),
        (&["serve", "--id", "one"], 2, "one"),
        (&["bench", "--callers", "0"], 2, "0"),
        (&["local", "--kill-every", "often"], 2, "often"),
        (&["stress"], 2, "<SCENARIO>"),
        (&["stress", "nothing"], 2, "killer-loop"),
        (&["nothing"], 2, "nothing"),
    ] {
        let output = run(arguments);
        let err = text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {output:?}");
        assert!(err.contains(expected), "{arguments:?}: {output:?}");
    }
}

mod sustained {
    use super::*;

    /// The full run's gap limit allows for two election timeouts (300 to 600 ms each) plus the fence. The
    /// short run's limit is looser, because it runs alongside other tests.
    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn timestamps_stay_ordered_under_repeated_leader_kills() {
        let (duration, gap) = length(("8s", "5s"), ("60s", "1500ms"));
        stress(&["killer-loop", "--duration", duration, "--clients", "32", "--batch", "4", "--max-gap", gap]);
    }

    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn timestamps_stay_ordered_under_faults_clock_jumps_and_pauses() {
        for (seed, scenario) in
            ["steady", "burst", "fence-faults", "clock-jumps", "partition"].iter().enumerate()
        {
            for round in 0..length(1, 4) {
                let seed = (10 * round + seed).to_string();

                stress(&[scenario, "--duration", length("5s", "20s"), "--seed", &seed]);
            }
        }
    }

    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn stress_detects_injected_violation() {
        let output = run(&["stress", "inject-violation", "--duration", "6s"]);
        let err = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{}{err}", text(&output.stdout));
        assert!(err.contains("incorrect timestamp: "), "{err}");
    }

    #[test]
    #[ignore = "slow: runs for a fixed time"]
    fn local_cluster_serves_before_and_after_leader_kill() {
        let output = run(&["local", "--duration", "25s", "--kill-every", "2s"]);
        let out = text(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{out}{}", text(&output.stderr));

        let (before, after) = out.split_once("the leader").expect(out);
        assert!(before.contains(" of term "), "{out}");
        assert!(after.contains(" of term "), "{out}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn warns_if_host_name_resolves_to_loopback() {
    ::common::testing::loopback::check_warning(program);
}

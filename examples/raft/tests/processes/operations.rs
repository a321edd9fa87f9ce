//! Tests the commands and endpoints that operators use.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use ::common::testing::length;

use crate::cluster::{PATIENCE, Process, Processes, eventually, http, program, run};

#[test]
fn running_cluster_serves_health_metrics_and_watches() {
    let cluster = Processes::start("health", 3, 0, |_| Vec::new());
    let leader = cluster.leader();

    let healthy: Vec<_> =
        (0..3).map(|index| http(&cluster.http_addresses[index], "/health").unwrap().0).collect();
    assert_eq!(healthy.iter().filter(|code| **code == 200).count(), 1, "{healthy:?}");
    for address in &cluster.http_addresses {
        let ready = eventually("ready", || http(address, "/ready").filter(|(code, _)| *code == 200));
        assert_eq!(ready.1, "ready\n");
    }
    assert_eq!(http(&cluster.http_addresses[0], "/nothing").unwrap().0, 404);

    let mut watch = program();
    watch.args(["--nodes", &cluster.nodes(), "watch", "a/", "--count", "2"]).stdout(Stdio::piped());
    let mut watch = Process::spawn(&mut watch);
    let mut lines = BufReader::new(watch.child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "watching after revision 0");

    assert_eq!(cluster.ok(&["put", "a/k", "v"]), "ok, revision 1\n");
    assert_eq!(cluster.ok(&["put", "b/k", "v"]), "ok, revision 2\n");
    assert_eq!(cluster.ok(&["delete", "a/k"]), "deleted\n");

    assert_eq!(lines.next().unwrap().unwrap(), "1 a/k = v");
    assert_eq!(lines.next().unwrap().unwrap(), "3 a/k deleted");
    assert!(watch.wait().success());

    let (code, metrics) = http(&cluster.http_addresses[leader - 1], "/metrics").unwrap();
    assert_eq!(code, 200);
    for line in ["raft_leading 1", "raft_circuit_open 0", "raft_calls_total{method=\"put\",outcome=\"ok\"} 2"]
    {
        assert!(metrics.lines().any(|found| found == line), "no {line} in\n{metrics}");
    }
    assert!(metrics.ends_with("# EOF\n"));
    assert!(cluster.ok(&["health"]).starts_with(&format!("node {leader} leads in term ")));
}

#[test]
fn health_checks_fail_without_quorum() {
    let mut cluster = Processes::start("quorum", 3, 0, |_| Vec::new());
    let leader = cluster.leader();

    for id in (1..=3).filter(|id| *id != leader) {
        cluster.kill(id);
    }

    eventually("unhealthy", || {
        http(&cluster.http_addresses[leader - 1], "/health").filter(|(code, _)| *code == 503)
    });
    assert_eq!(http(&cluster.http_addresses[leader - 1], "/ready").unwrap().0, 503);

    let health = cluster.run(&["health", "--timeout", "1s"]);
    assert_eq!(health.code, Some(1));
    assert_eq!(health.err, "error: not healthy: no leader is confirmed by a majority\n");
    let put = cluster.run(&["put", "k", "v", "--timeout", "1s"]);
    assert_eq!(put.code, Some(3), "the outcome should be ambiguous: {put:?}");
    let get = cluster.run(&["get", "k", "--timeout", "1s"]);
    assert_eq!(get.code, Some(1), "{get:?}");

    let status = cluster.run(&["status", "--timeout", "1s"]);
    assert_eq!(status.code, Some(1), "{status:?}");
    assert!(status.out.contains("leader (unconfirmed)"), "{status:?}");
}

#[test]
fn member_replace_swaps_in_new_voter() {
    let mut cluster = Processes::start("replace", 3, 1, |_| vec!["--compact-every".into(), "50".into()]);
    for number in 0..20 {
        cluster.ok(&["put", &format!("k{number}"), "v"]);
    }
    cluster.ok(&["compact"]);

    cluster.spawn(4);
    let new = format!("4={}", cluster.addresses[3]);
    let gone = cluster.leader() % 3 + 1;
    let replaced = cluster.ok(&["member", "replace", &gone.to_string(), &new, "--timeout", "20s"]);
    assert_eq!(replaced, format!("node 4 is in the place of node {gone}\n"));
    cluster.kill(gone);

    // The new node already has the log, but may not have applied it yet.
    eventually("the last value at the new node", || {
        let stale = run(["--nodes", &new, "get", "k19", "--consistency", "stale"]);
        (stale.out == "v (revision 20)\n").then_some(())
    });

    // With the leader gone, the cluster has a quorum only if the new node votes.
    cluster.kill(cluster.leader());
    assert_eq!(cluster.ok(&["put", "after", "v", "--timeout", "20s"]), "ok, revision 21\n");

    let leader = cluster.leader();
    let other = if leader == 4 { (1..=3).find(|id| cluster.running[id - 1].is_some()).unwrap() } else { 4 };
    cluster.ok(&["transfer", &other.to_string()]);
    eventually("the leadership transfer", || (cluster.leader() == other).then_some(()));
}

#[test]
fn reads_options_from_file_and_reports_invalid_ones() {
    let cluster = Processes::start("file", 1, 0, |_| Vec::new());
    let file = cluster.directory(1).join("raft.toml");
    std::fs::write(&file, format!("nodes = ['{}']\n", cluster.nodes())).unwrap();

    let put = run(["--config", file.to_str().unwrap(), "put", "k", "v"]);
    assert_eq!(put.code, Some(0), "{put:?}");
    assert_eq!(put.out, "ok, revision 1\n", "{put:?}");

    let get = program().env("RAFT_NODES", cluster.nodes()).args(["get", "k"]).output().unwrap();
    assert_eq!(get.stdout, b"v (revision 1)\n");

    std::fs::write(&file, "node = 3").unwrap();
    let data = cluster.directory(1);
    for (arguments, expected) in [
        (&["get", "k"][..], "no nodes specified: set --nodes"),
        (&["--config", file.to_str().unwrap(), "get", "k"], "unknown option `node`"),
        (&["--config", "/nowhere/raft.toml", "get", "k"], "/nowhere/raft.toml"),
        (&["serve"], "--id <ID>"),
        (&["serve", "--id", "1"], "--data <DIRECTORY>"),
        (&["serve", "--id", "1", "--data", "x"], "--join"),
        (&["--nodes", "1=a", "get", "k"], "it has no port"),
    ] {
        let run = run(arguments);
        assert_eq!(run.code, Some(2), "{arguments:?}: {run:?}");
        assert!(run.err.contains(expected), "{arguments:?}: {run:?}");
    }

    let nodes = cluster.nodes();
    let duplicate = run(["serve", "--id", "1", "--nodes", &nodes, "--data", data.to_str().unwrap()]);
    assert_eq!(duplicate.code, Some(1), "the directory is in use by another process: {duplicate:?}");
}

#[test]
fn node_exits_cleanly_on_sigterm() {
    let mut cluster = Processes::start("term", 1, 0, |_| Vec::new());
    cluster.ok(&["put", "k", "v"]);

    let mut process = cluster.running[0].take().unwrap();
    let pid = process.child.id().to_string();
    assert!(std::process::Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    let started = std::time::Instant::now();
    assert!(process.wait().success());
    // Shutdown can be slow on a busy machine, so only soak runs use the tighter limit.
    assert!(started.elapsed() < length(PATIENCE, PATIENCE / 3), "{:?}", started.elapsed());

    cluster.spawn(1);
    assert_eq!(cluster.ok(&["get", "k"]), "v (revision 1)\n");
}

#[test]
fn leader_transfers_leadership_before_exiting() {
    let mut cluster = Processes::start("handover", 3, 0, |_| Vec::new());
    let leader = cluster.leader();

    let mut process = cluster.running[leader - 1].take().unwrap();
    let pid = process.child.id().to_string();
    assert!(std::process::Command::new("kill").args(["-TERM", &pid]).status().unwrap().success());
    assert!(process.wait().success());

    let log = std::fs::read_to_string(cluster.directory(leader).with_extension("log")).unwrap();
    let (_, since) = log.rsplit_once("this node is the leader in term").unwrap();
    assert!(since.contains(" is the leader in term"), "the node did not log a successor: {log}");
}

#[test]
fn bench_reports_latencies() {
    let cluster = Processes::start("bench", 3, 0, |_| Vec::new());
    cluster.leader();

    let bench = cluster.run(&["bench", "--duration", "1s", "--clients", "8", "--keys", "100"]);
    assert_eq!(bench.code, Some(0), "{bench:?}");
    for expected in ["reads ", "writes", "p99", "failed  0"] {
        assert!(bench.out.contains(expected), "{bench:?}");
    }
}

//! Tests the advice and warnings that an operator sees when recovering a cluster or changing its members.

use std::process::Command;

use ::common::testing::disaster::{self, Subject};
use ::common::testing::fixtures::contents;

use crate::cluster::{Processes, eventually, program, run};

#[derive(Default)]
struct Store {
    writes: usize,
}

fn ok(nodes: &str, arguments: &[&str]) -> String {
    let output = run(["--nodes", nodes, "--timeout=60s"].iter().chain(arguments));
    assert_eq!(output.code, Some(0), "{arguments:?}: {output:?}");
    output.out
}

impl Subject for Store {
    const NAME: &str = "raft";
    const README: &str = include_str!("../../README.md");

    fn program() -> Command {
        program()
    }

    fn change_members(nodes: &str, arguments: &[&str]) {
        ok(nodes, &[&["member"], arguments].concat());
    }

    fn write(&mut self, nodes: &str) {
        self.writes += 1;
        ok(nodes, &["put", &format!("k{}", self.writes), &format!("v{}", self.writes)]);
    }

    fn verify(&mut self, nodes: &str) {
        for number in 1..=self.writes {
            assert_eq!(
                ok(nodes, &["get", &format!("k{number}")]),
                format!("v{number} (revision {number})\n")
            );
        }
    }
}

#[test]
fn cluster_recovered_per_readme_keeps_writes_after_another_disk_loss() {
    disaster::recover_and_lose_another_disk(&mut Store::default());
}

fn log(cluster: &Processes, id: usize) -> String {
    std::fs::read_to_string(cluster.directory(id).with_extension("log")).unwrap()
}

#[test]
fn recovery_advice_starts_with_dry_run() {
    let mut cluster = Processes::start("advice", 3, 3, |_| vec!["--election-timeout=500ms".into()]);
    let data = cluster.directory(1).display().to_string();

    let running = run(["recover", "--dry-run", "--data", &data]);
    assert_eq!(running.code, Some(1), "{running:?}");
    assert!(running.err.contains("stop it first"), "{running:?}");

    // Restart one node alone, with new addresses for all members.
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.addresses.rotate_left(3);
    cluster.spawn(1);
    let log = eventually("a node that is not ready", || {
        Some(log(&cluster, 1)).filter(|log| log.contains("not ready"))
    });

    let advice: Vec<_> = log.lines().filter(|line| line.contains("raft recover")).collect();
    assert_eq!(advice.len(), 2, "{log}");
    for line in advice {
        let (_, first) = line.split_once("raft recover").unwrap();
        assert!(first.starts_with(" --dry-run"), "{line}");
        assert!(line.contains("Keep the other directories"), "{line}");
    }

    let without_address = run(["recover", "--data", &data]);
    assert_eq!(without_address.code, Some(2), "{without_address:?}");
    assert!(without_address.err.contains("--dry-run"), "{without_address:?}");
}

#[test]
fn member_of_a_running_cluster_is_recovered_only_with_the_flag() {
    let mut cluster = Processes::start("live", 3, 1, |_| Vec::new());
    cluster.ok(&["put", "k", "v", "--timeout=60s"]);
    let id = cluster.leader();
    cluster.kill(id);

    let data = cluster.directory(id).display().to_string();
    let old_cluster = disaster::old_cluster(program(), &data);
    let recover =
        ["recover", "--data", &data, "--address", &cluster.addresses[3], "--old-cluster", &old_cluster];
    let before = contents(&data);

    let refused = run(recover);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("seems to be running"), "{refused:?}");
    assert!(contents(&data) == before, "a refused recovery changed the directory");

    let copied = run(recover.iter().chain(&["--ignore-running-nodes"]));
    assert_eq!(copied.code, Some(0), "{copied:?}");
}

#[test]
fn wiped_first_node_of_grown_cluster_does_not_serve() {
    let mut cluster = Processes::start("grown", 1, 2, |_| Vec::new());
    cluster.ok(&["put", "k", "v", "--timeout=60s"]);
    for id in [2, 3] {
        cluster.spawn(id);
        cluster.ok(&["member", "add", &format!("{id}={}", cluster.addresses[id - 1]), "--timeout=60s"]);
        cluster.ok(&["member", "promote", &id.to_string(), "--timeout=60s"]);
    }

    cluster.kill(1);
    std::fs::remove_dir_all(cluster.directory(1)).unwrap();
    cluster.spawn(1);

    let read = run(["--nodes", &cluster.nodes(), "--timeout=3s", "get", "k"]);
    assert_eq!(read.code, Some(1), "{read:?}");
    assert_eq!(ok(&format!("2={}", cluster.addresses[1]), &["get", "k"]), "v (revision 1)\n");
}

#[test]
fn status_shows_unfinished_voter_change_until_leader_completes_it() {
    let mut cluster = Processes::start("half-done", 3, 0, |_| vec!["--election-timeout=3s".into()]);
    let leader = cluster.leader();
    let dead = leader % 3 + 1;
    cluster.kill(dead);
    let is_unfinished = |cluster: &Processes| {
        let status = cluster.run(&["status", "--timeout=30s"]);
        status.out.contains("unfinished change of the voters from {1, 2, 3} to")
    };
    assert!(!is_unfinished(&cluster));

    eventually("the first step", || {
        let change = cluster.run(&["member", "voters", &dead.to_string(), "--force", "--timeout=1s"]);
        assert_ne!(change.code, Some(0));
        is_unfinished(&cluster).then_some(())
    });

    cluster.spawn(dead);
    eventually("the second step", || {
        let status = cluster.run(&["status", "--timeout=30s"]).out;
        (status.contains("learner") && !status.contains("unfinished")).then_some(())
    });
}

#[test]
fn member_replace_reports_what_it_changed() {
    let mut cluster = Processes::start("slips", 3, 2, |_| Vec::new());
    (4..=5).for_each(|id| cluster.spawn(id));
    let node = |id: usize| format!("{id}={}", cluster.addresses[id - 1]);

    for id in [3, 4] {
        let rejected = cluster.run(&["member", "replace", &id.to_string(), &node(id)]);
        assert_eq!(rejected.code, Some(2), "{rejected:?}");
        assert!(rejected.err.contains("cannot replace itself"), "{rejected:?}");
    }
    assert!(!cluster.ok(&["status"]).contains(&cluster.addresses[3]));

    let replace = |old, new| cluster.ok(&["member", "replace", old, &node(new), "--timeout=60s"]);
    assert_eq!(
        replace("33", 4),
        "node 33 is not a member, so no node was removed; node 4 votes; the voters are {1, 2, 3, 4}\n"
    );

    cluster.ok(&["member", "add", &node(5), "--timeout=60s"]);
    assert_eq!(
        replace("5", 4),
        "node 5 is out, but it was only a learner; node 4 was a voter already; the voters are {1, 2, 3, 4}\n"
    );
    assert_eq!(replace("4", 3), "node 4 is out; node 3 was a voter already; the voters are {1, 2, 3}\n");
}

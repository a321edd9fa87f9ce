//! Tests node lists that differ from the cluster's membership.

use std::process::Stdio;

use ::common::testing::{disaster, founding};

use crate::cluster::{Processes, eventually, program, run};

fn fast_elections(_: usize) -> Vec<String> {
    vec!["--election-timeout=500ms".into()]
}

#[test]
fn health_and_status_find_unlisted_members() {
    let cluster = Processes::start("unlisted", 3, 0, fast_elections);
    let follower = cluster.leader() % 3 + 1;
    let list = format!("--nodes={follower}={}", cluster.addresses[follower - 1]);

    eventually("health", || (run([&list, "health"]).code == Some(0)).then_some(()));
    let status = run([&list, "status"]);
    assert!(cluster.addresses.iter().all(|address| status.out.contains(address)), "{status:?}");
}

#[test]
fn single_node_adopts_corrected_address() {
    let mut cluster = Processes::start("corrected", 1, 2, fast_elections);
    cluster.leader();

    cluster.stop(1);
    cluster.addresses.swap(0, 2);
    cluster.spawn(1);
    cluster.spawn(2);

    let second = format!("2={}", cluster.addresses[1]);
    eventually("a learner", || (cluster.run(&["member", "add", &second]).code == Some(0)).then_some(()));
    let put = run(["--nodes", &second, "put", "k", "v"]);
    assert_eq!(put.code, Some(0), "{put:?}");
}

#[test]
fn moved_member_logs_commands_that_update_its_address() {
    let mut cluster = Processes::start("moved", 3, 1, fast_elections);
    eventually("node 3 leads", || {
        cluster.run(&["transfer", "3"]);
        (cluster.leader() == 3).then_some(())
    });
    eventually("another leader", || {
        cluster.run(&["transfer", "1"]);
        (cluster.leader() != 3).then_some(())
    });

    cluster.stop(3);
    cluster.addresses.swap(2, 3);
    cluster.spawn(3);

    let advice = eventually("advice", || {
        let log = std::fs::read_to_string(cluster.directory(3).with_extension("log")).unwrap();
        log.lines().find(|line| line.contains("`raft member remove 3`")).map(str::to_owned)
    });
    for command in advice.split('`').filter_map(|part| part.strip_prefix("raft ")) {
        cluster.ok(&command.split(' ').chain(["--timeout=30s"]).collect::<Vec<_>>());
    }

    cluster.kill(2);
    cluster.ok(&["put", "k", "v", "--timeout=30s"]);
}

#[test]
fn member_add_warns_about_undialable_address() {
    let unreachable = format!("--nodes=1={}", crate::cluster::free_addresses(1)[0]);
    let added = run([&unreachable, "--timeout=100ms", "member", "add", "2=0.0.0.0:7000"]);
    assert!(added.err.contains("cannot dial node 2"), "{added:?}");
}

/// Waits until a node logs a line that contains all of `words`, and returns that line.
fn wait_for_log(cluster: &Processes, id: usize, words: &[&str]) -> String {
    eventually(&format!("{words:?} in the log of node {id}"), || {
        let log = std::fs::read_to_string(cluster.directory(id).with_extension("log")).unwrap();
        log.lines().find(|line| words.iter().all(|word| line.contains(word))).map(str::to_owned)
    })
}

#[test]
fn typo_in_initial_node_list_is_reported_and_correctable() {
    let mut cluster = Processes::start("typo", 0, 4, fast_elections);
    let [one, two, three, typo] = cluster.addresses.clone().try_into().unwrap();
    let list = |third: &str| format!("--nodes=1={one},2={two},3={third}");

    let start = |cluster: &mut Processes, id: usize, third: &str| {
        let mut serve = program();
        serve
            .args([&list(third), "serve", "--until-stdin-closes", "--id", &id.to_string()])
            .args(fast_elections(id));
        serve.arg("--data").arg(cluster.directory(id)).stdin(Stdio::piped()).stdout(Stdio::piped());
        cluster.spawn_with(id, serve);
    };
    let ok = |command: &str| {
        let output = run([&list(&three), "--timeout=30s"].into_iter().chain(command.split(' ')));
        (output.code == Some(0)).then_some(output.out)
    };
    let status_under_node_1 = |is_good: &dyn Fn(&str) -> bool| {
        eventually("the expected status with node 1 as leader", || {
            ok("transfer 1");
            ok("status").filter(|status| status.contains("as node 1, the leader") && is_good(status))
        })
    };

    for (id, third) in [(1, &typo), (2, &three), (3, &three)] {
        founding::init(program(), cluster.directory(id));
        start(&mut cluster, id, third);
    }
    wait_for_log(&cluster, 2, &["WARN", "node 1 was started with", &typo]);
    status_under_node_1(&|status| status.contains(&format!("the leader dials {typo}")));

    cluster.stop(1);
    start(&mut cluster, 1, &three);
    let advice = wait_for_log(&cluster, 1, &["WARN", &format!("node 3 at {typo}")]);
    for command in advice.split('`').filter_map(|part| part.strip_prefix("raft ")) {
        eventually(command, || ok(command));
    }

    status_under_node_1(&|status| !status.contains(&typo));
    cluster.kill(2);
    ok("put k v").unwrap();
}

#[test]
fn cluster_recovers_after_all_nodes_move() {
    let mut cluster = Processes::start("all-moved", 3, 3, fast_elections);
    let id = cluster.leader();
    cluster.ok(&["put", "k", "kept", "--timeout=30s"]);

    let other = id % 3 + 1;
    let data = cluster.directory(id).display().to_string();
    (1..=3).for_each(|id| cluster.kill(id));
    let old_cluster = disaster::old_cluster(program(), &data);
    cluster.addresses.rotate_left(3);
    cluster.spawn(id);
    wait_for_log(
        &cluster,
        id,
        &["`raft recover --data <directory> --address <host:port> --old-cluster <id>`"],
    );

    let recover = |data: &str, address: &str| {
        run(["recover", "--data", data, "--address", address, "--old-cluster", &old_cluster])
    };
    let address = cluster.addresses[id - 1].clone();
    let running = recover(&data, &address);
    assert_eq!(running.code, Some(1), "{running:?}");
    assert!(running.err.contains("stop it first"), "{running:?}");
    cluster.stop(id);

    assert_eq!(recover(&data, "no-port").code, Some(2));
    let missing = cluster.directory(9);
    assert_eq!(recover(missing.to_str().unwrap(), &address).code, Some(1));
    assert!(!missing.exists());

    let recovered = recover(&data, &address);
    assert_eq!(recovered.code, Some(0), "{recovered:?}");
    assert!(recovered.out.contains("--join"), "{recovered:?}");

    // An old node that restarts is not part of the recovered cluster, but a new node can join it.
    for id in [id, other] {
        cluster.spawn(id);
    }
    let nodes = format!("--nodes={id}={address}");
    let mut join = program();
    join.args([&nodes, "serve", "--until-stdin-closes", "--id=4", "--join", &cluster.addresses[3]]);
    join.arg("--data").arg(cluster.directory(4)).stdin(Stdio::piped()).stdout(Stdio::piped());
    cluster.spawn_with(4, join);

    let added = format!("member add 4={}", cluster.addresses[3]);
    for (command, expected) in
        [("put l new", "ok"), (&added, "caught up"), ("member promote 4", "votes"), ("get k", "kept")]
    {
        let output = run([&nodes, "--timeout=30s"].into_iter().chain(command.split(' ')));
        assert!(output.out.contains(expected), "{command}: {output:?}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn node_listens_on_zone_that_is_an_interface_name() {
    // Without IPv6, the bind fails after the name has been resolved, so the test compares two spellings.
    let listens = |zone: &str| {
        let data = ::common::Directory::new(None, "raft-zone");
        founding::init(program(), data.path());
        let mut command = program();
        command.args(["--nodes=1=127.0.0.1:1", "serve", "--id=1", "--until-stdin-closes"]);
        command.arg(format!("--listen=[::1%{zone}]:0")).arg("--data").arg(data.path());
        crate::cluster::run_command(&mut command).out.starts_with("listening on")
    };

    assert_eq!(listens("lo"), listens("1"));
}

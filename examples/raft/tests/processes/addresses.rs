//! Tests node lists that differ from the cluster's membership.

use std::process::Stdio;

use crate::cluster::{Processes, eventually, program, run};

fn quick(_: usize) -> Vec<String> {
    vec!["--election-timeout=500ms".into()]
}

#[test]
fn health_and_status_find_members_that_are_not_listed() {
    let cluster = Processes::start("unlisted", 3, 0, quick);
    let follower = cluster.leader() % 3 + 1;
    let list = format!("--nodes={follower}={}", cluster.addresses[follower - 1]);

    eventually("health", || (run([&list, "health"]).code == Some(0)).then_some(()));
    let status = run([&list, "status"]);
    assert!(cluster.addresses.iter().all(|address| status.out.contains(address)), "{status:?}");
}

#[test]
fn a_single_node_takes_a_corrected_address() {
    let mut cluster = Processes::start("corrected", 1, 2, quick);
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
fn a_member_with_another_address_says_how_to_move_it() {
    let mut cluster = Processes::start("moved", 3, 1, quick);
    eventually("a leader at node 3", || {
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
fn the_operator_is_warned_of_an_address_that_others_cannot_dial() {
    let nobody = format!("--nodes=1={}", crate::cluster::free_addresses(1)[0]);
    let added = run([&nobody, "--timeout=100ms", "member", "add", "2=0.0.0.0:7000"]);
    assert!(added.err.contains("cannot dial node 2"), "{added:?}");
}

/// Waits until a node logs a line that contains all of `words`, and returns that line.
fn logged(cluster: &Processes, id: usize, words: &[&str]) -> String {
    eventually(&format!("{words:?} in the log of node {id}"), || {
        let log = std::fs::read_to_string(cluster.directory(id).with_extension("log")).unwrap();
        log.lines().find(|line| words.iter().all(|word| line.contains(word))).map(str::to_owned)
    })
}

#[test]
fn a_typo_in_the_first_list_of_a_founder_is_named_and_can_be_corrected() {
    let mut cluster = Processes::start("typo", 0, 4, quick);
    let [one, two, three, typo] = cluster.addresses.clone().try_into().unwrap();
    let list = |third: &str| format!("--nodes=1={one},2={two},3={third}");

    let start = |cluster: &mut Processes, id: usize, third: &str| {
        let mut serve = program();
        serve.args([&list(third), "serve", "--until-stdin-closes", "--id", &id.to_string()]).args(quick(id));
        serve.arg("--data").arg(cluster.directory(id)).stdin(Stdio::piped()).stdout(Stdio::piped());
        cluster.spawn_with(id, serve);
    };
    let ok = |command: &str| {
        let ran = run([&list(&three), "--timeout=30s"].into_iter().chain(command.split(' ')));
        (ran.code == Some(0)).then_some(ran.out)
    };
    let status_under_node_1 = |is_good: &dyn Fn(&str) -> bool| {
        eventually("the status under node 1", || {
            ok("transfer 1");
            ok("status").filter(|status| status.contains("as node 1, the leader") && is_good(status))
        })
    };

    for (id, third) in [(1, &typo), (2, &three), (3, &three)] {
        start(&mut cluster, id, third);
    }
    logged(&cluster, 2, &["WARN", "node 1 has started with", &typo]);
    status_under_node_1(&|status| status.contains(&format!("the leader dials {typo}")));

    cluster.stop(1);
    start(&mut cluster, 1, &three);
    let advice = logged(&cluster, 1, &["WARN", &format!("node 3 at {typo}")]);
    for command in advice.split('`').filter_map(|part| part.strip_prefix("raft ")) {
        eventually(command, || ok(command));
    }

    status_under_node_1(&|status| !status.contains(&typo));
    cluster.kill(2);
    ok("put k v").unwrap();
}

#[test]
fn a_cluster_whose_nodes_have_all_moved_is_recovered_as_its_log_advises() {
    let mut cluster = Processes::start("all-moved", 3, 3, quick);
    let id = cluster.leader();
    cluster.ok(&["put", "k", "kept", "--timeout=30s"]);

    let (other, data) = (id % 3 + 1, cluster.directory(id).display().to_string());
    (1..=3).for_each(|id| cluster.kill(id));
    cluster.addresses.rotate_left(3);
    cluster.spawn(id);
    logged(&cluster, id, &["`raft recover --data <directory> --address <host:port>`"]);

    let recover = |data: &str, address: &str| run(["recover", "--data", data, "--address", address]);
    let address = cluster.addresses[id - 1].clone();
    let running = recover(&data, &address);
    assert!(running.code == Some(1) && running.err.contains("stop it first"), "{running:?}");
    cluster.stop(id);

    assert_eq!(recover(&data, "no-port").code, Some(2));
    let missing = cluster.directory(9);
    assert!(recover(missing.to_str().unwrap(), &address).code == Some(1) && !missing.exists());

    let recovered = recover(&data, &address);
    assert!(recovered.code == Some(0) && recovered.out.contains("--join"), "{recovered:?}");

    // An old node that restarts is not part of the recovered cluster, but a new node can join it.
    for id in [id, other, 4] {
        cluster.spawn(id);
    }

    let nodes = format!("--nodes={id}={address}");
    let added = format!("member add 4={}", cluster.addresses[3]);
    for (command, said) in
        [("put l new", "ok"), (&added, "caught up"), ("member promote 4", "votes"), ("get k", "kept")]
    {
        let ran = run([&nodes, "--timeout=30s"].into_iter().chain(command.split(' ')));
        assert!(ran.out.contains(said), "{command}: {ran:?}");
    }
}

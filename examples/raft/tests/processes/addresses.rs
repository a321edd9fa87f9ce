//! Lists of nodes that differ from the members.

use crate::cluster::{Processes, eventually, run};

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

//! Tests that a member that starts on an empty disk detects the loss, even if its node list differs from the
//! initial one.

use test_support::blocking::eventually;

use crate::common::{Cluster, Server, free_addresses, spawn_program};

#[test]
fn replacement_node_detects_its_lost_disk() {
    let cluster = Cluster::new("lost-replacement");
    let [_first, second, _third] = start(&cluster);
    drop(second);

    let [one, address, three] = &cluster.addresses[..] else { panic!("expected three addresses") };
    let survivors = format!("1={one},3={three}");
    let fourth =
        Server::start(&["--id", "4", "--listen", address, "--nodes", &survivors, "--in-memory", "--quiet"]);
    cluster.ok(&["replace", "2", &format!("4={address}")]);
    drop(fourth);

    assert_start_fails("4", &format!("{survivors},4={address}"), "node 4 has lost its disk");
}

#[test]
fn initial_member_detects_lost_disk_even_if_host_names_changed() {
    let cluster = Cluster::new("lost-renamed");
    let [_first, second, _third] = start(&cluster);
    drop(second);

    let renamed = cluster.addresses.join(",").replace("127.0.0.1", "localhost");

    assert_start_fails("2", &renamed, "node 2 has lost its disk");
}

#[test]
fn new_node_in_its_own_node_list_fails_with_advice_to_join_or_replace() {
    let cluster = Cluster::new("lost-outsider");
    let _servers = start(&cluster);
    let nodes = [cluster.addresses.clone(), free_addresses(1)].concat().join(",");

    assert_start_fails(
        "4",
        &nodes,
        "run `storage join`. To take over from a failed node, run `storage replace` instead",
    );
}

#[test]
fn init_rejects_the_directory_of_a_node_that_has_lost_its_disk() {
    let cluster = Cluster::new("lost-init");
    let [_first, second, _third] = start(&cluster);
    drop(second);

    let directory = ::common::Directory::new(None, "lost-init");
    let data = directory.path().to_str().unwrap();
    let all = cluster.addresses.join(",");
    let alone = format!("2={}", cluster.addresses[1]);

    assert_fails(&["serve", "--id", "2", "--nodes", &all, "--data", data], "node 2 has lost its disk");
    assert_fails(&["init", "--data", data], "already used this directory");
    assert_fails(&["serve", "--id", "2", "--nodes", &alone, "--data", data], "node 2 has lost its disk");
}

/// Starts three nodes, and waits until all of them are ready.
fn start(cluster: &Cluster) -> [Server; 3] {
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "put", "key", "value"]);
    servers
}

/// Starts a node without data, and checks that it exits with this message.
fn assert_start_fails(id: &str, nodes: &str, message: &str) {
    assert_fails(&["serve", "--id", id, "--nodes", nodes, "--in-memory", "--quiet"], message);
}

fn assert_fails(arguments: &[&str], message: &str) {
    let mut node = spawn_program(arguments);
    eventually("the node exits", || node.child.try_wait().unwrap().is_some());

    let log = std::io::read_to_string(node.child.stderr.take().unwrap()).unwrap();
    assert!(log.contains(message), "{log}");
    assert_eq!(node.wait().code(), Some(1));
}

//! Tests that a mistake in a node's first command line can be fixed by running the corrected command.

use std::fs;
use std::net::TcpListener;

use ::common::testing::{founding, http};
use test_support::blocking::eventually;

use crate::common::{Cluster, Server, assert_failed, free_addresses, program, run};

#[test]
fn unused_directory_is_reusable_after_start_with_wrong_id() {
    let cluster = Cluster::new("unclaimed");
    let data = cluster.data.join("2");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let nodes = cluster.addresses.join(",");

    founding::init(program(), &data);
    let serve = ["serve", "--id", "1", "--data", data.to_str().unwrap()];
    for (mistake, reason) in [
        (&["--nodes", &nodes, "--listen", &taken][..], "cannot listen"),
        (&["--nodes", &nodes, "--tls-ca=missing", "--tls-cert=missing", "--tls-key=missing"], "missing"),
        (&["--listen", "127.0.0.1:0"], "which store to join"),
        // A single-node store starts immediately, so the HTTP error must be detected before that happens.
        (&["--nodes", "127.0.0.1:0", "--http", &taken], "cannot listen"),
    ] {
        assert_failed(&run(&[&serve, mistake].concat()), reason);
    }

    // This time the node starts, but it is stopped while it is still waiting for the others.
    drop(Server::start(&[&serve[1..], &["--nodes", &nodes]].concat()));
    let servers = [2, 1, 3].map(|id| cluster.start(id));
    cluster.ok(&["--read-quorum", "all", "scan"]);

    // Start a new node with the id of an existing member.
    let data = cluster.data.join("4");
    let address = free_addresses(1).remove(0);
    let options = ["--data", data.to_str().unwrap(), "--listen", &address, "--nodes", &nodes];
    assert_failed(&run(&[&["serve", "--id", "3"], &options[..]].concat()), "node 3 has lost its disk");

    let fourth = Server::start(&[&["--id", "4"], &options[..]].concat());
    cluster.ok(&["join", &format!("4={address}")]);
    cluster.ok(&["--read-quorum", "all", "scan"]);

    // A member's directory stays tied to its id, even if it contains no keys.
    drop((servers, fourth));
    for id in ["2", "4"] {
        let wrong = cluster.run(&["serve", "--id", "1", "--data", cluster.data.join(id).to_str().unwrap()]);
        assert_failed(&wrong, &format!("belongs to node {id}, not node 1"));
    }
}

#[test]
fn nodes_start_a_store_only_after_init() {
    for size in [1, 3] {
        founding::check_cluster_needs_init(program, size, &["put", "k", "v"]);
    }
}

#[test]
fn wiped_nodes_are_rejected_with_or_without_init() {
    founding::check_wiped_nodes_are_rejected(program, &["put", "k", "v"]);
}

#[test]
fn waiting_node_names_its_missing_peer() {
    founding::check_waiting_is_explained(program);
}

#[test]
fn cluster_command_needs_no_init_for_one_node() {
    let mut cluster = crate::common::spawn_program(&["cluster", "--size=1"]);
    assert_eq!(cluster.line(), "1 nodes are up:");
}

/// Node 3 can reach the other nodes, but they cannot reach it. Only node 3 therefore starts the store, and it
/// does so with the wrong list.
#[test]
fn typo_in_every_node_list_is_reported_and_suggested_fix_works() {
    let cluster = Cluster::new("shared-typo");
    let typo = free_addresses(1).remove(0);
    let http_addresses = free_addresses(3);
    let start = |id: usize, nodes: &str| {
        let data = cluster.data.join(id.to_string());
        founding::init_if_new(program(), &data);
        let listen = &cluster.addresses[id - 1];
        let options =
            ["--id", &id.to_string(), "--data", data.to_str().unwrap(), "--http", &http_addresses[id - 1]];
        Server::start(&[&options[..], &["--listen", listen, "--nodes", nodes]].concat())
    };
    let wrong = format!("{},{typo}", cluster.addresses[..2].join(","));
    let right = cluster.addresses.join(",");

    let mut servers = [3, 2, 1].map(|id| start(id, &wrong));
    servers[2].process.wait_for_log(&format!("to start the store: 3={typo}"));
    eventually("node 3 is ready", || http(&http_addresses[2], "/ready").is_some_and(|(code, _)| code == 200));
    drop(servers);

    let [third, _second, mut first] = [3, 2, 1].map(|id| start(id, &right));
    first.process.wait_for_log("start it on an empty directory");

    drop(third);
    fs::remove_dir_all(cluster.data.join("3")).unwrap();
    let _third = start(3, &right);
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);
}

#[test]
fn status_shows_a_node_that_is_waiting_to_join() {
    let addresses = free_addresses(2);
    let [own, member] = &addresses[..] else { panic!("expected two addresses") };
    let _node = Server::start(&["--id", "4", "--listen", own, "--nodes", member, "--in-memory", "--quiet"]);

    let status = run(&["status", "--nodes", &format!("4={own}")]);

    assert!(status.out.contains("waiting"), "{status:?}");
}

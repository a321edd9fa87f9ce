//! Tests that a mistake in a node's first command line can be fixed by running the corrected command.

use std::fs;
use std::net::TcpListener;

use ::common::testing::http;
use test_support::blocking::eventually;

use crate::common::{Cluster, Server, free_addresses, refused, run};

#[test]
fn a_wrong_id_does_not_claim_an_unused_directory() {
    let cluster = Cluster::new("unclaimed");
    let (data, taken) = (cluster.data.join("2"), TcpListener::bind("127.0.0.1:0").unwrap());
    let (taken, nodes) = (taken.local_addr().unwrap().to_string(), cluster.addresses.join(","));

    let serve = ["serve", "--id", "1", "--data", data.to_str().unwrap()];
    for (slip, reason) in [
        (&["--nodes", &nodes, "--listen", &taken][..], "cannot listen"),
        (&["--nodes", &nodes, "--relocate"], "check --data"),
        (&["--nodes", &nodes, "--tls-ca=missing", "--tls-cert=missing", "--tls-key=missing"], "missing"),
        // Without this error, a single node would start its store immediately.
        (&["--nodes", "127.0.0.1:0", "--http", &taken], "cannot listen"),
    ] {
        refused(&run(&[&serve, slip].concat()), reason);
    }

    // This time the node starts, but it is stopped while it is still waiting for the others.
    drop(Server::start(&[&serve[1..], &["--nodes", &nodes]].concat()));
    let servers = [2, 1, 3].map(|id| cluster.start(id, "true"));
    cluster.ok(&["--read-quorum", "all", "scan"]);

    // Start a new node with the id of an existing member.
    let (data, address) = (cluster.data.join("4"), free_addresses(1).remove(0));
    let options = ["--data", data.to_str().unwrap(), "--listen", &address, "--nodes", &nodes];
    refused(&run(&[&["serve", "--id", "3"], &options[..]].concat()), "node 3 has lost its disk");

    let fourth = Server::start(&[&["--id", "4"], &options[..]].concat());
    cluster.ok(&["join", &format!("4={address}")]);
    cluster.ok(&["--read-quorum", "all", "scan"]);

    // A member's directory stays tied to its id, even if it contains no keys.
    drop((servers, fourth));
    for id in ["2", "4"] {
        let wrong = cluster.run(&["serve", "--id", "1", "--data", cluster.data.join(id).to_str().unwrap()]);
        refused(&wrong, &format!("the data of node {id}, not of node 1"));
    }
}

/// Node 3 can reach the other nodes, but they cannot reach it. Only node 3 therefore starts the store, and it
/// does so with the wrong list.
#[test]
fn a_typo_in_the_lists_of_all_founders_is_named_and_its_advice_works() {
    let (cluster, typo, pages) =
        (Cluster::new("shared-typo"), free_addresses(1).remove(0), free_addresses(3));
    let start = |id: usize, nodes: &str| {
        let (data, listen) = (cluster.data.join(id.to_string()), &cluster.addresses[id - 1]);
        let own = ["--id", &id.to_string(), "--data", data.to_str().unwrap(), "--http", &pages[id - 1]];
        Server::start(&[&own[..], &["--listen", listen, "--nodes", nodes]].concat())
    };
    let (wrong, right) =
        (format!("{},{typo}", cluster.addresses[..2].join(",")), cluster.addresses.join(","));

    let mut servers = [3, 2, 1].map(|id| start(id, &wrong));
    servers[2].process.wait_for_log(&format!("to start the store: 3={typo}"));
    eventually("node 3 is ready", || http(&pages[2], "/ready").is_some_and(|(code, _)| code == 200));
    drop(servers);

    let [third, _second, mut first] = [3, 2, 1].map(|id| start(id, &right));
    first.process.wait_for_log("start it on an empty directory");

    drop(third);
    fs::remove_dir_all(cluster.data.join("3")).unwrap();
    let _third = start(3, &right);
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);
}

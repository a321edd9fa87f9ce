//! Tests for data directories that are started at new addresses. A copy must never contact the original
//! store, while a node that only restarts or moves must remain a member.

use std::fs;
use std::io::read_to_string;
use std::net::TcpListener;
use std::time::Duration;

use ::common::testing::fixtures::contents;
use gorums::membership::View;
use gorums::{CallType, Configuration, Method, NodeTarget};
use test_support::Process;

use crate::common::{Cluster, Run, Server, assert_failed, free_addresses, run, spawn_program};

/// Starts a node on its data directory, without the cluster's default `--nodes`. Returns its stderr if it
/// fails to start.
fn serve(cluster: &Cluster, id: usize, options: &[&str]) -> Result<Process, String> {
    let id = id.to_string();
    let data = cluster.data.join(&id);
    let base_options = ["serve", "-q", "--id", &id, "--data", data.to_str().unwrap()];

    let mut node = spawn_program(&[&base_options, options].concat());
    if node.line().starts_with("listening on ") {
        return Ok(node);
    }

    assert_eq!(node.wait().code(), Some(1));
    Err(read_to_string(node.child.stderr.take().unwrap()).unwrap())
}

/// Checks that the node fails to start, with an error that contains `advice`.
#[track_caller]
fn assert_start_fails(cluster: &Cluster, id: usize, options: &[&str], advice: &str) {
    let error = serve(cluster, id, options).err().unwrap_or_else(|| "the node started".to_owned());
    assert!(error.contains(advice), "{options:?}: {error}");
}

/// Starts three nodes and writes one key to all of them.
fn start_cluster(name: &str) -> (Cluster, [Server; 3]) {
    let cluster = Cluster::new(name);
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "put", "k", "real"]);
    (cluster, servers)
}

/// Starts a node that is not yet a member, in the way that the README starts node 4. Returns the process and
/// its address.
fn start_new_node(cluster: &Cluster, id: usize) -> (Process, String) {
    let address = free_addresses(1).remove(0);
    let node = serve(cluster, id, &["--listen", &address, "--nodes", &cluster.addresses.join(",")]).unwrap();
    (node, address)
}

/// Copies the directories of stopped nodes, and assigns new addresses to the copies.
fn copy(original: &Cluster, size: usize) -> Cluster {
    let data = original.data.join("copy");
    for id in (1..=size).map(|id| id.to_string()) {
        fs::create_dir_all(data.join(&id)).unwrap();
        for (file, bytes) in contents(original.data.join(&id)) {
            fs::write(data.join(&id).join(file.file_name().unwrap()), bytes).unwrap();
        }
    }
    Cluster { data, addresses: other_addresses(original, size) }
}

/// Returns `count` free addresses that the cluster does not use.
fn other_addresses(cluster: &Cluster, count: usize) -> Vec<String> {
    let free = free_addresses(count + cluster.addresses.len());
    free.into_iter().filter(|address| !cluster.addresses.contains(address)).take(count).collect()
}

/// Runs `relocate` on a node's directory.
fn relocate(cluster: &Cluster, id: usize, nodes: &str) -> Run {
    let data = cluster.data.join(id.to_string());
    run(&["relocate", "--id", &id.to_string(), "--data", data.to_str().unwrap(), "--nodes", nodes])
}

/// Relocates a node to the cluster's addresses, and starts it.
fn start_relocated(cluster: &Cluster, id: usize) -> Server {
    let relocated = relocate(cluster, id, &cluster.addresses.join(","));
    assert_eq!(relocated.code, Some(0), "{relocated:?}");
    cluster.start(id)
}

/// Relocates and starts all nodes of a copy, checks the copied value, and overwrites it.
fn relocate_and_write(copy: &Cluster) {
    let _copies: Vec<_> = (1..=copy.addresses.len()).map(|id| start_relocated(copy, id)).collect();
    assert_eq!(copy.ok(&["--write-quorum", "all", "-e", "get k; put k drill"]), "real\nOK\n");
}

#[test]
fn writes_made_after_restore_from_newest_directory_copy_are_kept() {
    let (cluster, servers) = start_cluster("rolling");
    let copies = cluster.data.join("copies");
    let mut running = Vec::new();
    for (id, server) in (1..).zip(servers) {
        // Each copy is more than one write ahead of the previous one.
        let puts = format!("put k older; put k copy-{id}; put only-{id} v");
        cluster.ok(&["--write-quorum", "all", "-e", &puts]);

        drop(server);
        let file = format!("{id}/storage.redb");
        fs::create_dir_all(copies.join(id.to_string())).unwrap();
        fs::copy(cluster.data.join(&file), copies.join(&file)).unwrap();
        running.push(cluster.start(id));
    }
    drop(running);

    let [backup, newest] = ["backup", "3"].map(|name| copies.join(name).display().to_string());
    cluster.ok(&["backup", &backup, "--from", &newest]);
    let new = Cluster { data: cluster.data.join("new"), addresses: cluster.addresses.clone() };
    let [_first, _second, third] = [1, 2, 3].map(|id| new.start(id));
    new.ok(&["--write-quorum", "all", "restore", &backup]);

    drop(third);
    assert_eq!(new.ok(&["-e", "get k; put k new; delete only-3"]), "copy-3\nOK\nOK\n");

    let _third = new.start(3);
    assert_eq!(new.ok(&["--read-quorum", "all", "scan"]), "k = new\nonly-1 = v\nonly-2 = v\n");
}

#[test]
fn copied_directory_needs_relocate_to_start_at_new_address() {
    let (mut original, servers) = start_cluster("unlisted");
    let initial_members = original.addresses.join(",");
    let (fourth, address) = start_new_node(&original, 4);
    original.ok(&["--read-quorum", "all", "-e", &format!("join 4={address}; scan")]);
    original.addresses.push(address.clone());
    drop((servers, fourth));

    let copy = copy(&original, 4);
    let _servers = [1, 2, 3].map(|id| original.start(id));

    // A node that has joined can restart at its own address without `--nodes`.
    drop(serve(&original, 4, &["--listen", &address]).unwrap());
    drop(serve(&original, 4, &["--insecure", "--listen", &address.replace("127.0.0.1", "0.0.0.0")]).unwrap());
    let _fourth = serve(&original, 4, &["--listen", &address, "--nodes", &initial_members]).unwrap();

    let others = copy.addresses[..3].join(",");
    for (id, list) in [(4, &["--nodes", &others][..]), (4, &[]), (1, &[])] {
        let options = [&["--listen", &copy.addresses[id - 1]], list].concat();
        assert_start_fails(&copy, id, &options, "run `storage relocate` for each node");
    }
    assert_failed(&relocate(&copy, 4, &others), "new addresses of all members in --nodes");

    relocate_and_write(&copy);
    assert_eq!(original.ok(&["--read-quorum", "all", "get", "k"]), "real\n");
}

#[test]
fn copied_directory_needs_relocate_even_at_addresses_the_original_vacated() {
    let (mut original, servers) = start_cluster("moved");
    let old_addresses = original.addresses.clone();
    let new_addresses = other_addresses(&original, 3);
    let stale = old_addresses.join(",");

    let mut moved = Vec::new();
    for (id, server) in (1..).zip(servers) {
        drop(server);
        original.addresses[id - 1].clone_from(&new_addresses[id - 1]);
        moved.push(original.start(id));
        original.ok(&["--read-quorum", "all", "-e", &format!("join {id}={}; scan", new_addresses[id - 1])]);
    }
    drop(moved);
    let copy = Cluster { addresses: old_addresses, ..copy(&original, 3) };

    // After moving, the initial members can still be started with their original `--nodes` list.
    let _servers = [1, 2, 3]
        .map(|id| serve(&original, id, &["--nodes", &stale, "--listen", &new_addresses[id - 1]]).unwrap());

    assert_start_fails(&copy, 1, &["--nodes", &stale], "`storage relocate`");
    relocate_and_write(&copy);
    assert_eq!(original.ok(&["--read-quorum", "all", "get", "k"]), "real\n");
}

#[test]
fn relocate_fails_if_it_cannot_create_a_separate_store() {
    let (mut cluster, [_first, _second, third]) = start_cluster("inseparable");
    wait_for_cluster_id(&cluster.addresses[2]);
    drop(third);
    let before = cluster.addresses.join(",");
    let new = other_addresses(&cluster, 1).remove(0);

    assert_failed(&relocate(&cluster, 3, &before), "already belongs to the store");
    assert_failed(&relocate(&cluster, 4, &format!("4={new}")), "check --data");

    cluster.addresses[2].clone_from(&new);
    assert_failed(&relocate(&cluster, 3, &cluster.addresses.join(",")), "list only new addresses");

    let _third = cluster.start(3);
    cluster.ok(&["--read-quorum", "all", "-e", &format!("join 3={new}; get k")]);
}

#[test]
fn relocation_with_wrong_node_list_can_be_corrected() {
    let (original, servers) = start_cluster("mistyped");
    drop(servers);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();

    // If two nodes are given the wrong list, they form a majority and start a store with it.
    for wrong_count in [1, 2] {
        let copy = copy(&original, 3);
        let mut wrong = Cluster { data: copy.data.clone(), addresses: copy.addresses.clone() };
        wrong.addresses[2] = silent.local_addr().unwrap().to_string();

        let servers = [1, 2, 3].map(|id| start_relocated(if id <= wrong_count { &wrong } else { &copy }, id));
        let member = Cluster { data: copy.data.clone(), addresses: vec![copy.addresses[1].clone()] };
        assert_eq!(member.ok(&["get", "k"]), "real\n");
        drop(servers);

        if wrong_count == 1 {
            assert_start_fails(&copy, 1, &["--nodes", &copy.addresses.join(",")], "with the same --nodes");
        }
        let _servers =
            [1, 2, 3].map(|id| if id <= wrong_count { start_relocated(&copy, id) } else { copy.start(id) });
        assert_eq!(copy.ok(&["--write-quorum", "all", "-e", "get k; put k drill"]), "real\nOK\n");
    }
}

/// Waits until the node at `address` has saved the id of its store.
#[tokio::main(flavor = "current_thread")]
async fn wait_for_cluster_id(address: &str) {
    const VIEW: Method<(), View> = Method::prost("gorums.Membership.View", CallType::Rpc);

    let nodes = Configuration::builder().node(3, address).connect_lazy().unwrap();
    while !NodeTarget::rpc(&nodes.nodes()[0], &VIEW, ()).await.is_ok_and(|view| view.cluster_id().is_some()) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn leftover_relocate_fails_instead_of_separating_a_node_that_moves() {
    let (original, servers) = start_cluster("leftover");
    drop(servers);
    let mut store = copy(&original, 3);
    let [_first, _second, third] = [1, 2, 3].map(|id| start_relocated(&store, id));
    wait_for_cluster_id(&store.addresses[2]);
    drop(third);

    assert_failed(&relocate(&store, 3, &store.addresses.join(",")), "Remove `relocate` from any script");
    store.addresses[2] = other_addresses(&store, 1).remove(0);
    assert_failed(&relocate(&store, 3, &store.addresses.join(",")), "storage join 3=");

    let _third = store.start(3);
    store.ok(&["--write-quorum", "all", "-e", &format!("join 3={}; put k moved", store.addresses[2])]);
}

#[test]
fn node_that_missed_a_join_is_replaced_after_relocation() {
    let (original, [first, second, third]) = start_cluster("behind");
    drop(third);
    let (fourth, address) = start_new_node(&original, 4);
    original.ok(&["--read-quorum", "3", "-e", &format!("join 4={address}; scan")]);
    drop((first, second, fourth));

    let copy = copy(&original, 4);
    let three = copy.addresses[..3].join(",");
    let all = copy.addresses.join(",");
    assert_failed(&relocate(&copy, 1, &three), "[1, 2, 3, 4] in epoch 3, not [1, 2, 3]");
    for advice in ["[1, 2, 3] in epoch 1", "highest epoch", "leave it stopped", "storage replace"] {
        assert_failed(&relocate(&copy, 3, &all), advice);
    }

    let _copies = [1, 2, 4].map(|id| start_relocated(&copy, id));
    let (_fifth, address) = start_new_node(&copy, 5);
    copy.ok(&["replace", "3", &format!("5={address}")]);
    assert_eq!(copy.ok(&["--read-quorum", "all", "get", "k"]), "real\n");
}

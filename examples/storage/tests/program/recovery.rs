//! Follows the README's "Restoring all nodes" section step by step. The restored store must then survive the
//! loss of another disk without losing an acknowledged write.

use std::fs;
use std::path::Path;

use ::common::testing::fixtures::contents;
use test_support::blocking::eventually;

use crate::common::{Cluster, Server, assert_failed, free_addresses};

/// The contents of the store when the copies are taken.
const COPIED: &str = "changed = copied\ndoomed = copied\nkept = first\n";
/// The contents of the store at the end of each test.
const FINAL: &str = "added = recovered\nchanged = recovered\nkept = first\n";

#[test]
fn store_restored_from_newest_copy_survives_disk_loss() {
    for has_moved in [false, true] {
        let (old, servers) = start_cluster(&format!("recovery-backup-{has_moved}"));

        // The copies are taken one at a time while the store is running, so only the last one contains all
        // writes.
        let mut running = Vec::new();
        for (id, server) in (1..).zip(servers) {
            let value = if id == 3 { "copied" } else { "older" };
            old.ok(&["--write-quorum", "all", "-e", &format!("put changed {value}; put doomed {value}")]);
            drop(server);
            copy(&old.data.join(id.to_string()), &old.data.join(format!("copy-of-node-{id}")));
            running.push(old.start(id));
        }
        old.ok(&["put", "changed", "after the copies"]);

        let [saved, newest] =
            ["saved", "copy-of-node-3"].map(|name| old.data.join(name).display().to_string());
        old.ok(&["backup", &saved, "--from", &newest]);

        let new = successor(&old, has_moved);
        drop(running);
        let servers = [1, 2, 3].map(|id| new.start(id));
        new.ok(&["restore", &saved]);
        lose_one_more_disk(&new, servers);
    }
}

#[test]
fn store_restored_from_copies_taken_during_full_shutdown_survives_disk_loss() {
    for has_moved in [false, true] {
        let (old, [first, second, third]) = start_cluster(&format!("recovery-stop-{has_moved}"));

        // Make each of these writes while one node is down, so that it ends up in only two of the three
        // copies.
        drop(first);
        old.ok(&["put", "changed", "copied"]);
        let first = old.start(1);
        drop(second);
        old.ok(&["put", "doomed", "copied"]);

        drop((first, third));
        for id in ["1", "2", "3"] {
            copy(&old.data.join(id), &old.data.join("copies").join(id));
        }

        let running = [1, 2, 3].map(|id| old.start(id));
        old.ok(&["--write-quorum", "all", "put", "changed", "after the copies"]);

        let new = successor(&old, has_moved);
        drop(running);
        for id in ["1", "2", "3"] {
            copy(&old.data.join("copies").join(id), &new.data.join(id));
        }

        for id in ["1", "2", "3"].into_iter().filter(|_| has_moved) {
            new.ok(&["relocate", "--id", id, "--data", new.data.join(id).to_str().unwrap()]);
        }
        lose_one_more_disk(&new, [1, 2, 3].map(|id| new.start(id)));
    }
}

/// Starts three nodes, writes two keys, and deletes one of them.
fn start_cluster(name: &str) -> (Cluster, [Server; 3]) {
    let cluster = Cluster::new(name);
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "-e", "put kept first; put gone first; delete gone"]);
    (cluster, servers)
}

/// Returns a cluster with empty directories, at new addresses if `has_moved` and at the old ones otherwise.
/// Call this while the old nodes are running, so that their ports are not picked as new ones.
fn successor(old: &Cluster, has_moved: bool) -> Cluster {
    let addresses = if has_moved { free_addresses(3) } else { old.addresses.clone() };
    Cluster { data: old.data.join("new"), addresses }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for (file, bytes) in contents(from) {
        fs::write(to.join(file.file_name().unwrap()), bytes).unwrap();
    }
}

/// Writes to nodes 1 and 2 only, wipes node 1, and replaces it as described in the README.
fn lose_one_more_disk(cluster: &Cluster, [first, second, third]: [Server; 3]) {
    assert_eq!(cluster.ok(&["scan"]), COPIED);

    // A node that has never been ready cannot take the lost node's place in a quorum.
    eventually("all nodes are ready", || {
        cluster.run(&["--json", "status"]).out.matches(r#""state":"ready""#).count() == 3
    });

    drop(third);
    cluster.ok(&["-e", "put changed recovered; put added recovered; delete doomed"]);

    drop(first);
    let [lost, new] = ["1", "4"].map(|id| cluster.data.join(id).display().to_string());
    fs::remove_dir_all(&lost).unwrap();
    let _third = cluster.start(3);

    // The wiped node must not start: together with node 3, it would form a majority that lacks those writes.
    assert_failed(&cluster.run(&["serve", "--id", "1", "--data", &lost]), "storage replace");

    let address = &cluster.addresses[0];
    let nodes = cluster.addresses.join(",");
    let _fourth = Server::start(&["--id", "4", "--listen", address, "--nodes", &nodes, "--data", &new, "-q"]);
    cluster.ok(&["replace", "1", &format!("4={address}")]);

    // Stop the last node that acknowledged the writes, before any read has had a chance to copy them to other
    // nodes.
    drop(second);
    assert_eq!(cluster.ok(&["scan"]), FINAL);
}

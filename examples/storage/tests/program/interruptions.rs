//! Tests how the program reports restores and membership changes that stall halfway, and how it recovers from
//! them.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use ::common::load::KEY_PREFIX;
use futures_util::future::try_join_all;
use gorums::membership::View;
use gorums::{Next, ServerCall, Status, System};
use storage::{Disk, Node, Options};
use test_support::Process;
use tokio::sync::Notify;

use crate::backups::scan_all;
use crate::common::{Cluster, Server, spawn_program, store};

/// An in-process node that rejects calls to one method after a set number of them.
struct Gated {
    system: System,
    node: Node,
    calls_left: Arc<AtomicUsize>,
    rejected: Arc<Notify>,
}

impl Gated {
    /// Starts the node at the last address in `addresses`. It accepts `calls` calls to `method`.
    async fn start(addresses: &[String], initial_members: &View, method: &'static str, calls: usize) -> Self {
        let calls_left = Arc::new(AtomicUsize::new(calls));
        let rejected = Arc::new(Notify::new());

        let left = calls_left.clone();
        let signal = rejected.clone();
        let gate = move |call: ServerCall, next: Next| {
            let passes = call.method() != method
                || left.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
            if !passes {
                signal.notify_one();
            }
            async move { if passes { next.run(call).await } else { Err(Status::unavailable("not now")) } }
        };

        let listener = tokio::net::TcpListener::bind(addresses.last().unwrap()).await.unwrap();
        let system =
            System::builder().own(addresses.len() as u32).node_map((1_u32..).zip(addresses.to_vec()));
        let bound =
            system.server(gorums::Server::builder().interceptor(gate)).with_listener(listener).unwrap();

        let disk = Disk::in_memory(bound.id()).unwrap();
        let nodes = bound.configuration().clone();
        let (node, services) =
            Node::start(bound.id(), disk, nodes, initial_members, Options::default()).unwrap();
        Self { system: bound.add_service(services).serve(), node, calls_left, rejected }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_restore_reports_cause_and_can_be_rerun() {
    let old = Cluster::new("destroyed");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let servers = [1, 2, 3].map(|id| old.start(id));
    let client = store(&old.addresses);

    let expected: Vec<_> = (0..600).map(|key| (format!("k{key:03}"), key.to_string())).collect();
    for batch in expected.chunks(50) {
        try_join_all(batch.iter().cloned().map(|(key, value)| client.put(key, value))).await.unwrap();
    }

    // Take the backup while a benchmark is writing to the store.
    let load = spawn_program(&[
        "--nodes",
        &old.addresses.join(","),
        "bench",
        "--clients",
        "4",
        "--duration",
        "600s",
    ]);
    while client.scan(KEY_PREFIX, "").await.unwrap().entries.is_empty() {}
    old.ok(&["backup", &file]);

    let mut new = Cluster::new("restored");
    new.addresses.pop();
    drop((load, servers));
    fs::remove_dir_all(old.data).unwrap();

    // Node 2 accepts only one write, so the second page reaches only node 1.
    let initial_members = View::first((1_u32..).zip(&new.addresses));
    let second = Gated::start(&new.addresses, &initial_members, "storage.Registers.Write", 1).await;
    let _first = new.start(1);
    let mut restore = spawn_program(&["--nodes", &new.addresses.join(","), "-t", "20s", "restore", &file]);
    restore.wait_for_log("waiting for a reply from nodes [2]");
    restore.kill();
    assert!((1..600).contains(&second.node.reporter()().unwrap().keys));

    second.calls_left.store(usize::MAX, SeqCst);
    new.ok(&["restore", &file]);

    let entries = scan_all(&store(&new.addresses)).await;
    let found = entries.into_iter().filter(|(key, _)| key.starts_with(b"k"));
    assert!(found.eq(expected.into_iter().map(|(key, value)| (key.into(), value.into()))));
}

/// Starts three members and a `join` command for node 4, then stops node 4 before it can copy the data.
/// Returns the members and the stalled command.
async fn stalled_join(cluster: &Cluster) -> ([Server; 3], Process) {
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);

    let addresses = [cluster.addresses.clone(), crate::common::free_addresses(1)].concat();
    let new = Gated::start(&addresses, &View::default(), "storage.Registers.CatchUp", 0).await;
    let join = spawn_program(&[
        "--nodes",
        &cluster.addresses.join(","),
        "-t",
        "20s",
        "join",
        &format!("4={}", addresses[3]),
    ]);

    new.rejected.notified().await;
    new.node.stop().await;
    new.system.stop().await.unwrap();
    (servers, join)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_during_membership_change_names_both_quorums_and_change_can_be_undone() {
    let cluster = Cluster::new("joint");
    let ([_first, _second, third], join) = stalled_join(&cluster).await;
    drop((join, third));

    let file = cluster.data.join("backup").display().to_string();
    let message =
        "no quorum: the members are changing, so quorums of both [1, 2, 3] and [1, 2, 3, 4] are needed";
    let old_backup = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/backup-1");
    for command in [["get", "k"], ["-e", "put k w"], ["backup", &file], ["restore", old_backup]] {
        let run = cluster.run(&command);
        assert_eq!(run.code, Some(1), "{run:?}");
        assert!(run.err.contains(message), "{run:?}");
        assert!(run.err.contains("\n  node 4 ("), "{run:?}");
    }

    let _third = cluster.start(3);
    cluster.ok(&["leave", "4"]);
    assert_eq!(cluster.ok(&["--read-quorum", "all", "get", "k"]), "v\n");
}

mod sustained {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow: runs for a fixed time"]
    async fn stalled_join_reports_unresponsive_node() {
        let (_servers, mut join) = stalled_join(&Cluster::new("stalled")).await;
        join.wait_for_log("waiting for a reply from nodes [4]");
    }
}

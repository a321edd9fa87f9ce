//! Tests the snapshot transfer.

use std::time::Duration;

use gorums::{Configuration, Node};
use protocols::snapshot::{Directory, SnapshotsServer, send};

use crate::harness::{self, Cluster};

#[test]
fn transfer_finishes_in_time_and_leaves_no_partial_file() {
    harness::run(async |place| {
        let source = tempfile::NamedTempFile::new().unwrap();
        let target = tempfile::tempdir().unwrap();

        // Use more data than a node accepts in one round trip.
        let data = vec![7; 2 << 20];
        std::fs::write(&source, &data).unwrap();

        let directory = Directory::open(target.path()).unwrap();
        let mut cluster = Cluster::serving(2, place, move |node, _| {
            node.add_service(SnapshotsServer::new(directory.clone()))
        })
        .await;
        cluster.crowd_size = 5;

        let install =
            async |_| send(&cluster.nodes.nodes()[0], source.path(), 1).await.map_err(|error| error as _);
        for outage in cluster.outages() {
            let report = cluster.run_during(outage, || &install).await;
            if outage.hits(1) {
                report.assert_ended_within(Duration::from_secs(601));
            } else {
                report.assert_unaffected();
            }

            assert_eq!(std::fs::read_dir(&target).unwrap().count(), 1);
            assert!(std::fs::read(target.path().join("snapshot-1")).unwrap() == data);
        }
    });
}

#[test]
fn slow_old_snapshot_does_not_replace_newer_one() {
    harness::run(async |place| {
        let old = tempfile::NamedTempFile::new().unwrap();
        let new = tempfile::NamedTempFile::new().unwrap();

        // The old snapshot takes several round trips to send.
        std::fs::write(&old, vec![7; 8 << 20]).unwrap();
        std::fs::write(&new, "new").unwrap();

        let target = tempfile::tempdir().unwrap();
        let reader = Directory::open(target.path()).unwrap();
        let directory = reader.clone();
        let cluster = Cluster::serving(2, place, move |node, _| {
            node.add_service(SnapshotsServer::new(directory.clone()))
        })
        .await;

        let node = &cluster.nodes.nodes()[0];
        tokio::try_join!(send(node, old.path(), 1), send(node, new.path(), 2)).unwrap();

        let (_, path) = reader.latest().unwrap().unwrap();
        let latest = std::fs::read(path).unwrap();
        assert!(latest == b"new", "the old snapshot replaced the new one");
    });
}

/// Returns an in-process node that keeps its snapshots in `directory`.
fn local_node(directory: Directory) -> Node {
    let nodes = Configuration::builder().local_node(1, SnapshotsServer::new(directory));
    nodes.connect_lazy().unwrap().nodes()[0].clone()
}

#[tokio::test]
async fn unreadable_source_leaves_the_installed_snapshot_intact() {
    let target = tempfile::tempdir().unwrap();
    let node = local_node(Directory::open(target.path()).unwrap());
    let source = tempfile::NamedTempFile::new().unwrap();
    let data = vec![7; 5 << 20];
    std::fs::write(&source, &data).unwrap();
    send(&node, source.path(), 7).await.unwrap();

    send(&node, target.path(), 7).await.expect_err("a directory cannot be read");

    assert!(std::fs::read(target.path().join("snapshot-7")).unwrap() == data);
}

#[tokio::test]
async fn sender_learns_why_the_node_has_failed() {
    let target = tempfile::tempdir().unwrap();
    let node = local_node(Directory::open(target.path()).unwrap());
    let source = tempfile::NamedTempFile::new().unwrap();
    target.close().unwrap();

    let error = send(&node, source.path(), 7).await.unwrap_err();

    assert!(error.to_string().contains("NotFound"), "{error}");
}

#[test]
fn restart_deletes_only_partial_uploads_and_finds_the_highest_index() {
    let target = tempfile::tempdir().unwrap();
    assert_eq!(Directory::open(target.path()).unwrap().latest().unwrap(), None);
    for name in ["snapshot-9", "snapshot-10", ".partial-snapshot-a1", "snapshot-notes", ".tmp-notes"] {
        std::fs::write(target.path().join(name), "").unwrap();
    }

    let directory = Directory::open(target.path()).unwrap();

    assert_eq!(directory.latest().unwrap(), Some((10, target.path().join("snapshot-10"))));
    assert!(!target.path().join(".partial-snapshot-a1").exists());
    assert_eq!(std::fs::read_dir(&target).unwrap().count(), 4);
}

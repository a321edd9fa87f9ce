//! Tests compatibility with data from earlier releases. `raft/tests/releases/record` records the data.

use std::path::{Path, PathBuf};

use common::Directory;
use common::testing::{SECOND, fixtures};
use raft::testing::Disk;
use raft::{Application, Leadership, NoApplication, Node, Options, Storage};
use tso::{MarkMachine, MarkStore, RaftStore, Timestamp};

fn recorded(program: &str) -> impl Iterator<Item = PathBuf> {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    fixtures::folders(examples.join(program).join("tests/releases")).into_iter().flat_map(fixtures::folders)
}

async fn start(storage: Storage, application: impl Application) -> Result<Node, raft::Error> {
    Node::start(Options::new(1, "node1:1"), storage, |builder| builder, application).await
}

/// Checks the mark directly, because timestamps would increase with the clock even if the mark were lost.
#[tokio::test(start_paused = true)]
async fn saved_mark_from_each_release_is_not_below_last_granted_timestamp() {
    for fixture in recorded("tso") {
        let last = std::fs::read_to_string(fixture.join("answers")).unwrap();
        let last = Timestamp::from_raw(last.trim().parse().unwrap()).physical();
        let disks =
            ["log.redb.gz", "state.redb.gz"].map(|file| Disk::with_bytes(fixtures::read(fixture.join(file))));
        let storage = || Storage::on(disks[0].backend(), disks[1].backend()).unwrap();

        for _ in 0..2 {
            let node = start(storage(), MarkMachine).await.unwrap();
            node.leadership().wait_for(Leadership::is_leading).await.unwrap();
            let mark = RaftStore::new(node.clone(), SECOND).load().await.unwrap().unwrap();
            assert!((last..last + 10_000).contains(&mark.physical), "{}: {mark:?}", fixture.display());

            disks.iter().for_each(Disk::lose_power);
            node.shutdown().await;
        }

        let error = start(storage(), NoApplication).await.unwrap_err();
        assert!(error.to_string().contains("another program, tso"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_keeps_mark_from_each_release() {
    for fixture in recorded("tso") {
        let last = std::fs::read_to_string(fixture.join("answers")).unwrap();
        let last = Timestamp::from_raw(last.trim().parse().unwrap()).physical();
        let disks =
            ["log.redb.gz", "state.redb.gz"].map(|file| Disk::with_bytes(fixtures::read(fixture.join(file))));
        let storage = || Storage::on(disks[0].backend(), disks[1].backend()).unwrap();

        storage().recover("node1:1", NoApplication).expect_err("raft should reject tso data");
        storage().recover("node1:1", MarkMachine).unwrap();

        let node = start(storage(), MarkMachine).await.unwrap();
        node.leadership().wait_for(Leadership::is_leading).await.unwrap();
        let mark = RaftStore::new(node.clone(), SECOND).load().await.unwrap().unwrap();
        assert!((last..last + 10_000).contains(&mark.physical), "{}: {mark:?}", fixture.display());
        node.shutdown().await;
    }
}

#[tokio::test]
async fn rejects_raft_directory_without_modifying_it() {
    for fixture in recorded("raft") {
        let directory = Directory::new(None, "tso-releases");
        fixtures::unpack(&fixture, directory.path());
        let before = fixtures::contents(directory.path());

        let error = start(Storage::in_directory(directory.path()).unwrap(), MarkMachine).await.unwrap_err();
        assert!(error.to_string().contains("another program, raft"), "{error}");
        assert!(fixtures::contents(directory.path()) == before, "{} was changed", fixture.display());
    }
}

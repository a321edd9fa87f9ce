//! Tests compatibility with the data and command lines of earlier releases. Run `tests/releases/write.sh` to
//! record the data of another release.

use std::fs;
use std::path::Path;

use ::common::database;
use ::common::testing::fixtures::{contents, folders, unpack};
use gorums::membership::{Members, View};
use gorums::testing::Network;
use gorums::{Configuration, NodeId, Quorum};
use redb::{TableDefinition, WriteTransaction};
use storage::{Disk, Node, Options, Store};
use tempfile::tempdir;
use tokio::time::{sleep, timeout};

use crate::backups::quiet;
use crate::common::{free_addresses, on, run, spawn_program};
use crate::world::{MS, SECOND, World};

const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases");
const ENTRIES: [(&str, &str); 4] = [("color", "blue"), ("empty", ""), ("grüße", "a b"), ("late", "yes")];

/// Waits up to a minute for `condition` to hold.
async fn until(holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            sleep(10 * MS).await;
        }
    };
    timeout(60 * SECOND, wait).await.unwrap();
}

#[tokio::test]
async fn the_data_of_each_release_opens_whole_and_gets_one_cluster_id() {
    for fixture in folders(RELEASES).iter().flat_map(folders) {
        let (data, network) = (tempdir().unwrap(), Network::new());
        let address = |id| format!("127.0.0.1:2470{id}");
        let seeds = || {
            let seeds = Configuration::builder().nodes([1, 2, 3].map(address)).timeout(20 * SECOND);
            seeds.connector(network.clone()).connect_lazy().unwrap()
        };

        let start = |id: u32| {
            let (directory, own) = (data.path().join(id.to_string()), NodeId::new(id).unwrap());
            unpack(fixture.join(id.to_string()), &directory);

            let disk = Disk::open(directory, own).unwrap();
            let (node, services) =
                Node::start(own, disk, seeds(), &View::default(), Options::default()).unwrap();

            let server = gorums::Server::builder().add_service(services);
            tokio::spawn(server.serve_with_incoming(network.listen(address(id))));
            node
        };

        let nodes = [1, 2].map(start);
        let statuses = nodes.each_ref().map(|node| node.reporter()().unwrap());
        assert!(
            statuses.iter().all(|status| (status.ready, status.epoch, status.deleted) == (true, 3, 1)),
            "{statuses:?}"
        );
        assert!(statuses.iter().flat_map(|status| &status.peers).map(|peer| peer.hints).sum::<u64>() >= 3);

        let id = |node: &Node| node.members().view().cluster_id();
        until(|| id(&nodes[0]).is_some()).await;
        let late = start(4);
        until(|| nodes.iter().all(|node| id(node) == id(&late))).await;

        let store = Store::new(Members::new(seeds())).read_quorum(Quorum::All);
        let expected = ENTRIES.map(|(key, value)| (key.into(), value.into()));
        assert_eq!(store.scan("", "").await.unwrap().entries, expected, "{fixture:?}");
        assert_eq!(store.members().view().epoch(), 3);
    }
}

#[test]
fn a_backup_reads_the_directory_of_each_release_and_leaves_it_as_it_is() {
    for fixture in folders(RELEASES).iter().flat_map(folders) {
        let (data, out) = (tempdir().unwrap(), tempdir().unwrap());
        unpack(fixture.join("1"), &data);
        let before = contents(&data);

        let saved = storage::backup::save_directory(data.path(), &out.path().join("backup"), |_| {}).unwrap();

        assert!(saved.keys == 4 && contents(&data) == before, "{fixture:?}: {saved:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_backup_of_each_release_is_restored_whole() {
    // Release 523aeab did not support backups.
    for release in folders(RELEASES).iter().filter(|release| !release.ends_with("523aeab")) {
        let world = World::start(1, Options::default()).await;
        let store = world.client(1);
        storage::backup::restore(&store, &release.join("backup"), quiet).await.unwrap();

        let expected = ENTRIES.map(|(key, value)| (key.into(), value.into()));
        assert_eq!(store.scan("", "").await.unwrap().entries, expected, "{release:?}");
    }
}

#[test]
fn other_data_is_refused_untouched() {
    fn mark(disk: &WriteTransaction, name: &str, version: u32) {
        disk.open_table(TableDefinition::<&str, u32>::new("format")).unwrap().insert(name, version).unwrap();
    }

    let refused = |directory: &Path, reason: &str| {
        let before = contents(directory);
        let error = Disk::open(directory, NodeId::new(1).unwrap()).unwrap_err().to_string();
        assert!(error.contains(reason) && !error.contains("damaged"), "{error}");
        assert!(contents(directory) == before, "{reason}");
    };

    let changes: [(fn(&WriteTransaction), _); 3] = [
        (|disk| mark(disk, "storage", 3), "newer"),
        (|disk| mark(disk, "tso", 1), "another program"),
        (|disk| assert!(disk.delete_table(TableDefinition::<u8, u8>::new("entries")).unwrap()), "is missing"),
    ];
    for (change, reason) in changes {
        let data = tempdir().unwrap();
        unpack(Path::new(RELEASES).join("523aeab/stopped/1"), &data);

        let database = database::open(&data.path().join("storage.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        change(&transaction);
        transaction.commit().unwrap();
        drop(database);

        refused(data.path(), reason);
    }

    let data = tempdir().unwrap();
    fs::write(data.path().join("log.redb"), "").unwrap();
    refused(data.path(), "another program");
}

#[test]
fn the_servers_of_f4fab93_start_and_may_come_back_empty() {
    let addresses = free_addresses(2);
    let [one, two] = [addresses[0].as_str(), addresses[1].as_str()];
    let mut first = spawn_program(&["--listen", one, "--peers", two]);
    assert_eq!(first.line(), format!("listening on {one}"));

    for _ in 0..2 {
        let mut second = spawn_program(&["-l", two, "--advertise", two, "-p", one]);
        second.wait_for_log("2 of 2 nodes are connected");

        let run = on(&[two, one], "rpc 1 read k; qc write k v; cfg 1 nread k");
        assert_eq!(run.out, "k was not found\nWrite OK\nk = v\n", "{run:?}");

        second.signal("TERM");
        assert!(second.wait().success());
    }

    assert_eq!(run(&["--peers", one]).code, Some(2));
}

#[test]
fn the_cluster_of_f4fab93_starts_and_stops() {
    let addresses = free_addresses(3).join(",");
    let mut cluster = spawn_program(&["--cluster", &addresses]);

    let lines = [(); 7].map(|()| cluster.line());
    assert_eq!([&lines[0], &lines[4]], ["3 servers are up:", "Talk to them with:"]);
    assert!(lines[5].ends_with(&format!("--connect {addresses}")), "{lines:?}");

    assert_eq!(on(&[&addresses], "qc write k v; qc read k").out, "Write OK\nk = v\n");

    cluster.signal("TERM");
    assert!(cluster.wait().success());
    assert_eq!(on(&[&addresses], "qc read k").code, Some(1));
}

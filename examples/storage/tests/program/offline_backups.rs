//! Tests for backups taken from a single node's directory.

use std::fs;

use ::common::testing::founding;
use redb::TableDefinition;

use crate::common::{Cluster, Run, Server, assert_failed, program, run, run_on};

/// Backs up the directory `node` to `file`. Both paths are relative to the cluster's data directory.
fn save(cluster: &Cluster, file: &str, node: &str) -> Run {
    let [file, node] = [file, node].map(|name| cluster.data.join(name).display().to_string());
    run(&["backup", &file, "--from", &node])
}

#[test]
fn following_error_advice_recovers_store_that_lost_its_majority() {
    let cluster = Cluster::new("rescued");
    let [first, second, third] = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);

    drop((second, third));
    fs::remove_dir_all(cluster.data.join("2")).unwrap();
    fs::write(cluster.data.join("3/storage.redb"), [0x55; 8192]).unwrap();

    for id in ["2", "3"] {
        let failed = cluster.run(&["serve", "--id", id, "--data", cluster.data.join(id).to_str().unwrap()]);
        assert_failed(
            &failed,
            "`storage backup <file> --from <directory>`, and populate a new store with `storage restore",
        );
    }

    drop(first);
    assert_eq!(save(&cluster, "backup", "1").code, Some(0));

    let new = Server::alone();
    run(&["--nodes", &new.address, "-t", "20s", "restore", cluster.data.join("backup").to_str().unwrap()]);
    assert_eq!(run_on(&[&new.address], "scan").out, "k = v\n");
}

#[test]
fn empty_or_non_member_directory_cannot_overwrite_existing_backup() {
    let cluster = Cluster::new("rescue-kept");
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    let path = |name: &str| cluster.data.join(name).display().to_string();

    cluster.ok(&["--write-quorum", "all", "-e", "put a 1; put b 2"]);
    cluster.ok(&["backup", &path("backup")]);
    let good = fs::read(path("backup")).unwrap();

    drop(servers);
    let nodes = cluster.addresses.join(",");
    drop(Server::start(&[
        "--id",
        "4",
        "--listen",
        "127.0.0.1:0",
        "--nodes",
        &nodes,
        "--data",
        &path("waiting"),
    ]));
    founding::init(program(), path("empty"));
    drop(Server::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--data", &path("empty")]));

    assert_failed(&save(&cluster, "other", "waiting"), "use a member's directory");
    for node in ["waiting", "empty"] {
        assert_failed(&save(&cluster, "backup", node), "choose another name");
    }
    assert_eq!(fs::read(path("backup")).unwrap(), good);

    assert_eq!(save(&cluster, "other", "empty").out, "saved 0 keys, 0 bytes\n");
    assert_eq!(save(&cluster, "other", "1").out, "saved 2 keys, 4 bytes\n");
}

#[test]
fn stale_member_overwrites_backup_only_with_force() {
    let cluster = Cluster::new("stale-member");
    let [_first, _second, third] = [1, 2, 3].map(|id| cluster.start(id));
    let [file, stale] = ["backup", "3"].map(|name| cluster.data.join(name).display().to_string());
    cluster.ok(&["--write-quorum", "all", "put", "a", "1"]);
    cluster.ok(&["backup", &file]);

    drop(third);
    cluster.ok(&["put", "b", "2"]);
    assert_eq!(cluster.ok(&["backup", &file]), "saved 2 keys, 4 bytes\n");
    let good = fs::read(&file).unwrap();

    assert_failed(&save(&cluster, "backup", "3"), "--force");
    assert_eq!(fs::read(&file).unwrap(), good);

    assert_eq!(run(&["backup", &file, "--from", &stale, "--force"]).out, "saved 1 keys, 2 bytes\n");
}

#[test]
fn removed_node_cannot_overwrite_backup() {
    let cluster = Cluster::new("left");
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    cluster.ok(&["--write-quorum", "all", "put", "a", "1"]);
    drop(servers);
    assert_eq!(save(&cluster, "backup", "1").code, Some(0));

    // Clear the `ready` flag, as a node does when it learns that it has been removed.
    let database = ::common::database::open(&cluster.data.join("3/storage.redb")).unwrap();
    let disk = database.begin_write().unwrap();
    disk.open_table(TableDefinition::<&str, u64>::new("numbers")).unwrap().insert("ready", 0).unwrap();
    disk.commit().unwrap();
    drop(database);

    assert_failed(&save(&cluster, "backup", "3"), "choose another name");

    let saved = save(&cluster, "other", "3");
    assert_eq!(saved.out, "saved 1 keys, 2 bytes\n", "{saved:?}");
    assert!(saved.err.contains("any number of keys"), "{saved:?}");
}

/// File permissions do not restrict root, so this test inspects the access mode with which the file is
/// opened.
#[cfg(target_os = "linux")]
#[test]
fn backup_opens_directory_read_only() {
    use std::cell::Cell;
    use std::os::unix::fs::PermissionsExt;

    let root = tempfile::tempdir().unwrap();
    let data = root.path().canonicalize().unwrap().join("data");
    founding::init(program(), &data);
    let node = Server::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--data", data.to_str().unwrap()]);
    assert_eq!(run(&["--nodes", &node.address, "-t", "20s", "put", "k", "v"]).code, Some(0));
    drop(node);

    let file = data.join("storage.redb");
    let access = Cell::new(0);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o444)).unwrap();

    let saved = storage::backup::save_directory(&data, &root.path().join("backup"), |_| {
        let mut open = fs::read_dir("/proc/self/fd").unwrap().flatten().map(|link| link.path());
        let link = open.find(|link| fs::read_link(link).is_ok_and(|target| target == file)).unwrap();
        access.set(link.symlink_metadata().unwrap().permissions().mode() & 0o600);
    });

    assert_eq!(saved.unwrap().keys, 1);
    assert_eq!(access.get(), 0o400);
}

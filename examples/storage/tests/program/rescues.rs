//! Tests for backups taken from a single node's directory.

use std::fs;

use redb::TableDefinition;

use crate::common::{Cluster, Run, Server, on, refused, run};

/// Backs up the directory `node` to `file`. Both paths are relative to the cluster's data directory.
fn save(cluster: &Cluster, file: &str, node: &str) -> Run {
    let [file, node] = [file, node].map(|name| cluster.data.join(name).display().to_string());
    run(&["backup", &file, "--from", &node])
}

#[test]
fn a_store_without_a_majority_is_rescued_as_the_errors_advise() {
    let cluster = Cluster::new("rescued");
    let [first, second, third] = [1, 2, 3].map(|id| cluster.start(id, "true"));
    cluster.ok(&["--write-quorum", "all", "put", "k", "v"]);

    drop((second, third));
    fs::remove_dir_all(cluster.data.join("2")).unwrap();
    fs::write(cluster.data.join("3/storage.redb"), [0x55; 8192]).unwrap();

    for id in ["2", "3"] {
        let failed = cluster.run(&["serve", "--id", id, "--data", cluster.data.join(id).to_str().unwrap()]);
        refused(
            &failed,
            "`storage backup <file> --from <directory>`, and fill a new store with `storage restore",
        );
    }

    drop(first);
    assert_eq!(save(&cluster, "backup", "1").code, Some(0));

    let new = Server::alone();
    run(&["--nodes", &new.address, "-t", "20s", "restore", cluster.data.join("backup").to_str().unwrap()]);
    assert_eq!(on(&[&new.address], "scan").out, "k = v\n");
}

#[test]
fn only_a_member_with_keys_replaces_a_backup() {
    let cluster = Cluster::new("rescue-kept");
    let servers = [1, 2, 3].map(|id| cluster.start(id, "true"));
    let path = |name: &str| cluster.data.join(name).display().to_string();

    cluster.ok(&["--write-quorum", "all", "-e", "put a 1; put b 2"]);
    cluster.ok(&["backup", &path("backup")]);
    let good = fs::read(path("backup")).unwrap();

    drop(servers);
    drop(Server::start(&["--id", "4", "--listen", "127.0.0.1:0", "--data", &path("waiting")]));
    drop(Server::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--data", &path("empty")]));

    for file in ["backup", "other"] {
        refused(&save(&cluster, file, "waiting"), "use the directory of a member");
    }
    refused(&save(&cluster, "backup", "empty"), "choose another name");
    assert_eq!(fs::read(path("backup")).unwrap(), good);

    assert_eq!(save(&cluster, "other", "empty").out, "saved 0 keys, 0 bytes\n");
    assert_eq!(save(&cluster, "other", "1").out, "saved 2 keys, 4 bytes\n");
}

#[test]
fn a_node_that_is_no_member_is_saved_only_under_a_new_name() {
    let cluster = Cluster::new("left");
    let servers = [1, 2, 3].map(|id| cluster.start(id, "true"));
    cluster.ok(&["--write-quorum", "all", "put", "a", "1"]);
    drop(servers);
    assert_eq!(save(&cluster, "backup", "1").code, Some(0));

    // Clear the `ready` flag, as a node does when it learns that it has been removed.
    let database = ::common::database::open(&cluster.data.join("3/storage.redb")).unwrap();
    let disk = database.begin_write().unwrap();
    disk.open_table(TableDefinition::<&str, u64>::new("numbers")).unwrap().insert("ready", 0).unwrap();
    disk.commit().unwrap();
    drop(database);

    refused(&save(&cluster, "backup", "3"), "choose another name");

    let saved = save(&cluster, "other", "3");
    assert!(saved.out == "saved 1 keys, 2 bytes\n" && saved.err.contains("any number of keys"), "{saved:?}");
}

/// Root can write to any file, so this test checks the mode in which the file is opened.
#[cfg(target_os = "linux")]
#[test]
fn a_directory_is_read_without_write_access() {
    use std::cell::Cell;
    use std::os::unix::fs::PermissionsExt;

    let root = tempfile::tempdir().unwrap();
    let data = root.path().canonicalize().unwrap().join("data");
    let node = Server::start(&["--id", "1", "--nodes", "127.0.0.1:0", "--data", data.to_str().unwrap()]);
    assert_eq!(run(&["--nodes", &node.address, "-t", "20s", "put", "k", "v"]).code, Some(0));
    drop(node);

    let (file, access) = (data.join("storage.redb"), Cell::new(0));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o444)).unwrap();

    let saved = storage::backup::save_directory(&data, &root.path().join("backup"), |_| {
        let mut open = fs::read_dir("/proc/self/fd").unwrap().flatten().map(|link| link.path());
        let link = open.find(|link| fs::read_link(link).is_ok_and(|target| target == file)).unwrap();
        access.set(link.symlink_metadata().unwrap().permissions().mode() & 0o600);
    });

    assert_eq!((saved.unwrap().keys, access.get()), (1, 0o400));
}

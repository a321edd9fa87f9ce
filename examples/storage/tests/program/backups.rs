//! Tests for backing up a store and restoring it into a new one.

use std::cell::Cell;
use std::fs;

use ::common::testing::fixtures::contents;
use bytes::Bytes;
use storage::backup::{BackupError, Progress, restore, save};
use storage::{Options, Store};
use tempfile::tempdir;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::common::{Cluster, Server, on, piped, refused, run};
use crate::world::{SECOND, World};

const FORMAT_1: &[u8] = include_bytes!("../releases/backup-1");

/// Ignores progress reports. Unlike a closure at each call site, this has a single type, so `save` and `restore` are
/// instantiated only once.
pub fn quiet(_: Progress<'_>) {}

/// Scans the whole store, page by page, and returns its entries.
pub async fn all(store: &Store) -> Vec<(Bytes, Bytes)> {
    let (mut entries, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(start) = next {
        let page = store.scan("", start).await.unwrap();
        entries.extend(page.entries);
        next = page.next;
    }
    entries
}

#[tokio::test(start_paused = true)]
async fn a_backup_under_load_survives_a_restore_that_is_interrupted() {
    let (directory, mut world) = (tempdir().unwrap(), World::start(3, Options::default()).await);
    let (file, store) = (directory.path().join("backup"), world.client(1));
    let entry = |key: u16| {
        (key.to_be_bytes().to_vec().into(), vec![key as u8; if key == 280 { 2 << 20 } else { 9 }].into())
    };
    let expected: Vec<(Bytes, Bytes)> = (0..300).map(entry).collect();

    // Node 3 misses these writes, and is then needed for the backup's quorum.
    world.kill(3).await;
    for (key, value) in expected.clone() {
        store.put(key, value).await.unwrap();
    }
    store.put("deleted", "x").await.unwrap();
    store.delete("deleted").await.unwrap();
    world.kill(1).await;
    world.start_node(3);

    let (store, writes) = (world.client(2), Cell::new(0));
    let load = async {
        loop {
            store.put(format!("load {}", writes.replace(writes.get() + 1)), "x").await.unwrap();
        }
    };
    tokio::select! {
        saved = save(&store, &file, quiet) => assert!(saved.unwrap().keys >= 300 && writes.get() > 1),
        () = load => {}
    }

    // A restore rejects a store that contains data that is not in the backup.
    let world = World::start(2, Options::default()).await;
    let (store, has_begun) = (world.client(1), Notify::new());
    store.put(expected[0].0.clone(), "a trial").await.unwrap();
    assert!(matches!(restore(&store, &file, quiet).await, Err(BackupError::NotEmpty(_))));
    store.put(expected[0].0.clone(), expected[0].1.clone()).await.unwrap();

    // Interrupt the restore as soon as it has copied some keys.
    let report = |progress: Progress<'_>| {
        if matches!(progress, Progress::Copied(..)) {
            has_begun.notify_one();
        }
    };
    tokio::select! {
        restored = restore(&store, &file, report) => panic!("{restored:?}"),
        () = has_begun.notified() => assert!((2..300).contains(&all(&store).await.len())),
    }

    restore(&world.client(2), &file, quiet).await.unwrap();
    assert!(all(&store).await.into_iter().filter(|(key, _)| !key.starts_with(b"load")).eq(expected));
}

#[tokio::test(start_paused = true)]
async fn a_restore_brings_no_deleted_key_back_even_if_the_deletion_is_forgotten() {
    let (directory, world) = (tempdir().unwrap(), World::start(3, Options::default()).await);
    let (file, store) = (directory.path().join("backup"), world.client(1));

    store.put("secret", "x").await.unwrap();
    save(&store, &file, quiet).await.unwrap();
    store.delete("secret").await.unwrap();

    for (pause, remembered) in [(1, 1), (100, 0)] {
        sleep(pause * SECOND).await;
        assert_eq!([1, 2, 3].map(|node| world.status(node).deleted), [remembered; 3]);
        assert!(matches!(restore(&store, &file, quiet).await, Err(BackupError::NotNew)));
        assert_eq!(store.get("secret").await.unwrap(), None);
    }

    let new = World::start(1, Options::default()).await;
    restore(&new.client(1), &file, quiet).await.unwrap();
    assert_eq!(new.client(2).get("secret").await.unwrap().unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn format_1_is_read_and_written_and_any_damage_is_refused_before_a_write() {
    let (directory, world) = (tempdir().unwrap(), World::start(1, Options::default()).await);
    let (file, store) = (directory.path().join("backup"), world.client(1));
    for place in 0..FORMAT_1.len() {
        let mut altered = FORMAT_1.to_vec();
        altered[place] ^= 2;
        for bytes in [&altered, &FORMAT_1[..place], &[FORMAT_1, &FORMAT_1[place..]].concat()] {
            fs::write(&file, bytes).unwrap();
            let error = restore(&store, &file, quiet).await.unwrap_err();
            assert!(
                matches!(error, BackupError::Damaged(_) | BackupError::NoBackup | BackupError::Newer(_)),
                "{error}"
            );
        }
    }
    assert_eq!(world.status(1).writes, 0);

    fs::write(&file, FORMAT_1).unwrap();
    restore(&store, &file, quiet).await.unwrap();
    let expected: [(&[u8], &[u8]); 2] = [(b"", b"\xff\0\n"), (b"k\xff", b"")];
    assert_eq!(all(&store).await, expected.map(|(key, value)| (key.into(), value.into())));

    // `save` does not overwrite a file that is not a backup.
    fs::write(&file, "a thesis").unwrap();
    assert!(matches!(save(&store, &file, quiet).await, Err(BackupError::WouldOverwrite)));

    fs::remove_file(&file).unwrap();
    save(&store, &file, quiet).await.unwrap();
    store.close().await;
    save(&store, &file, quiet).await.unwrap_err();
    assert_eq!(
        contents(&directory),
        [(file, FORMAT_1.to_vec())].into(),
        "a failed backup leaves the last one"
    );
}

#[test]
fn the_commands_save_a_store_or_one_stopped_node() {
    let cluster = Cluster::new("backup");
    let servers = [1, 2, 3].map(|id| cluster.start(id, "true"));
    let [online, offline, node] =
        ["online", "offline", "2"].map(|name| cluster.data.join(name).display().to_string());
    cluster.ok(&["--write-quorum", "all", "-e", "put a 1; put b 2; delete b"]);

    assert_eq!(cluster.ok(&["backup", &online]), "saved 1 keys, 2 bytes\n");
    assert!(run(&["backup", &offline, "--from", &node]).err.contains("stop it first"));

    drop(servers);
    let before = contents(&node);
    let saved = run(&["backup", &offline, "--from", &node]);
    assert!(saved.code == Some(0) && saved.err.contains("missing") && contents(&node) == before, "{saved:?}");
    assert_eq!(fs::read(&online).unwrap(), fs::read(&offline).unwrap());

    let new = Server::alone();
    assert_eq!(run(&["--nodes", &new.address, "restore", &online]).out, "restored 1 keys, 2 bytes\n");
    assert_eq!(on(&[&new.address], "scan").out, "a = 1\n");
}

#[test]
fn values_and_backups_go_through_pipes() {
    let (old, new) = (Server::alone(), Server::alone());
    let value = b"\xff\0\\n\r\n";
    assert!(piped(&["--nodes", &old.address, "put-file", "k", "-"], value).status.success());

    let saved = piped(&["--nodes", &old.address, "backup", "-"], b"");
    assert_eq!(String::from_utf8_lossy(&saved.stderr), "saved 1 keys, 7 bytes\n");

    let cut = piped(&["--nodes", &new.address, "restore", "-"], &saved.stdout[..40]);
    refused(&cut.into(), "its end is missing");

    for source in ["-", "/dev/stdin"] {
        assert!(piped(&["--nodes", &new.address, "restore", source], &saved.stdout).status.success());
    }
    assert_eq!(piped(&["--nodes", &new.address, "get", "k"], b"").stdout, [&value[..], b"\n"].concat());

    refused(&run(&["--nodes", &new.address, "put-file", "k", "/dev/zero"]), "longer than 2 MiB");
}

#[test]
fn an_empty_store_replaces_a_backup_only_when_asked() {
    let (empty, directory) = (Server::alone(), tempdir().unwrap());
    let file = directory.path().join("nightly");
    fs::write(&file, FORMAT_1).unwrap();

    let backup = ["--nodes", &empty.address, "backup", file.to_str().unwrap()];
    refused(&run(&backup), "--force");
    assert_eq!(contents(&directory), [(file.clone(), FORMAT_1.to_vec())].into());

    assert_eq!(run(&[&backup[..], &["--force"]].concat()).out, "saved 0 keys, 0 bytes\n");
    assert_eq!(run(&backup).code, Some(0), "the earlier one is empty, too");
}

//! Tests for backing up a store and restoring it into a new one.

use std::cell::Cell;
use std::fs;
use std::pin::pin;

use ::common::testing::fixtures::contents;
use bytes::Bytes;
use storage::backup::{BackupError, Progress, restore, save, verify};
use storage::{Options, Store};
use tempfile::tempdir;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::common::{Cluster, Server, assert_failed, piped, run, run_on};
use crate::world::{SECOND, World};

const FORMAT_1: &[u8] = include_bytes!("../releases/backup-1");

/// Ignores progress reports. Unlike a closure at each call site, this has a single type, so `save` and
/// `restore` are instantiated only once.
pub fn ignore_progress(_: Progress<'_>) {}

/// Scans the whole store, page by page, and returns its entries.
pub async fn scan_all(store: &Store) -> Vec<(Bytes, Bytes)> {
    let mut entries = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        let page = store.scan("", start).await.unwrap();
        entries.extend(page.entries);
        next = page.next;
    }
    entries
}

#[tokio::test(start_paused = true)]
async fn interrupted_restore_of_backup_taken_under_load_can_be_rerun() {
    let directory = tempdir().unwrap();
    let mut world = World::start(3, Options::default()).await;
    let file = directory.path().join("backup");
    let store = world.client(1);
    let entry = |key: u16| {
        let length = if key == 280 { 2 << 20 } else { 9 };
        (key.to_be_bytes().to_vec().into(), vec![key as u8; length].into())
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

    let store = world.client(2);
    let writes = Cell::new(0);
    let load = async {
        loop {
            store.put(format!("load {}", writes.replace(writes.get() + 1)), "x").await.unwrap();
        }
    };
    tokio::select! {
        saved = save(&store, &file, ignore_progress) => {
            assert!(saved.unwrap().keys >= 300);
            assert!(writes.get() > 1);
        }
        () = load => {}
    }

    // A restore rejects a store that contains data that is not in the backup.
    let world = World::start(2, Options::default()).await;
    let store = world.client(1);
    store.put(expected[0].0.clone(), "a trial").await.unwrap();
    assert!(matches!(restore(&store, &file, ignore_progress).await, Err(BackupError::NotEmpty(_))));
    store.put(expected[0].0.clone(), expected[0].1.clone()).await.unwrap();

    // Interrupt the restore as soon as it has copied some keys.
    let has_begun = Notify::new();
    let report = |progress: Progress<'_>| {
        if matches!(progress, Progress::Copied(..)) {
            has_begun.notify_one();
        }
    };
    tokio::select! {
        restored = restore(&store, &file, report) => panic!("{restored:?}"),
        () = has_begun.notified() => assert!((2..300).contains(&scan_all(&store).await.len())),
    }

    restore(&world.client(2), &file, ignore_progress).await.unwrap();
    let entries = scan_all(&store).await;
    assert!(entries.into_iter().filter(|(key, _)| !key.starts_with(b"load")).eq(expected));
}

#[tokio::test(start_paused = true)]
async fn restore_does_not_resurrect_deleted_key_even_after_tombstone_is_collected() {
    let directory = tempdir().unwrap();
    let world = World::start(3, Options::default()).await;
    let file = directory.path().join("backup");
    let store = world.client(1);

    store.put("secret", "x").await.unwrap();
    save(&store, &file, ignore_progress).await.unwrap();
    store.delete("secret").await.unwrap();

    for (seconds, tombstones) in [(1, 1), (100, 0)] {
        sleep(seconds * SECOND).await;
        assert_eq!([1, 2, 3].map(|node| world.status(node).deleted), [tombstones; 3]);
        assert!(matches!(restore(&store, &file, ignore_progress).await, Err(BackupError::NotNew)));
        assert_eq!(store.get("secret").await.unwrap(), None);
    }

    let new = World::start(1, Options::default()).await;
    restore(&new.client(1), &file, ignore_progress).await.unwrap();
    assert_eq!(new.client(2).get("secret").await.unwrap().unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn restore_keeps_writes_that_are_acknowledged_while_it_runs() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("backup");
    let old = World::start(1, Options::default()).await;
    let store = old.client(1);

    // Each large value fills a page. The second page is already on its way when the first is reported.
    for key in ["a", "b"] {
        store.put(key, vec![0; 2 << 20]).await.unwrap();
    }
    for key in ["changed", "deleted", "untouched"] {
        store.put(key, "old").await.unwrap();
    }
    save(&store, &file, ignore_progress).await.unwrap();

    // The writers' ids break ties between versions, so let each client be the one that restores.
    for (restorer, writer) in [(1, 2), (2, 1)] {
        let world = World::start(3, Options::default()).await;
        let (restorer, writer) = (world.client(restorer), world.client(writer));
        let has_begun = Notify::new();
        let report = |progress: Progress<'_>| {
            if matches!(progress, Progress::Copied(..)) {
                has_begun.notify_one();
            }
        };

        // The restore pauses while it is not polled.
        let mut restoring = pin!(restore(&restorer, &file, report));
        tokio::select! {
            biased;
            () = has_begun.notified() => {}
            result = &mut restoring => panic!("{result:?}"),
        }
        writer.put("changed", "new").await.unwrap();
        writer.put("deleted", "new").await.unwrap();
        writer.delete("deleted").await.unwrap();
        restoring.await.unwrap();

        assert_eq!(writer.get("changed").await.unwrap().unwrap(), "new");
        assert_eq!(writer.get("deleted").await.unwrap(), None);
        assert_eq!(writer.get("untouched").await.unwrap().unwrap(), "old");
    }
}

#[tokio::test(start_paused = true)]
async fn format_1_round_trips_and_damaged_files_are_rejected_before_any_write() {
    let directory = tempdir().unwrap();
    let world = World::start(1, Options::default()).await;
    let file = directory.path().join("backup");
    let store = world.client(1);

    // At each offset, damage the file in three ways: flip a bit, truncate the file, or append a second copy
    // of the remaining bytes.
    for offset in 0..FORMAT_1.len() {
        let mut altered = FORMAT_1.to_vec();
        altered[offset] ^= 2;
        for bytes in [&altered, &FORMAT_1[..offset], &[FORMAT_1, &FORMAT_1[offset..]].concat()] {
            fs::write(&file, bytes).unwrap();
            let error = restore(&store, &file, ignore_progress).await.unwrap_err();
            assert!(
                matches!(error, BackupError::Damaged(_) | BackupError::NoBackup | BackupError::Newer(_)),
                "{error}"
            );
        }
    }
    assert_eq!(world.status(1).writes, 0);

    fs::write(&file, FORMAT_1).unwrap();
    restore(&store, &file, ignore_progress).await.unwrap();
    let expected: [(&[u8], &[u8]); 2] = [(b"", b"\xff\0\n"), (b"k\xff", b"")];
    assert_eq!(scan_all(&store).await, expected.map(|(key, value)| (key.into(), value.into())));

    // `save` does not overwrite a file that is not a backup.
    fs::write(&file, "a thesis").unwrap();
    assert!(matches!(save(&store, &file, ignore_progress).await, Err(BackupError::WouldOverwrite)));

    fs::remove_file(&file).unwrap();
    save(&store, &file, ignore_progress).await.unwrap();
    store.close().await;
    save(&store, &file, ignore_progress).await.unwrap_err();
    assert_eq!(
        contents(&directory),
        [(file, FORMAT_1.to_vec())].into(),
        "a failed backup must leave the previous one intact"
    );
}

#[test]
fn backup_command_saves_running_store_or_stopped_node() {
    let cluster = Cluster::new("backup");
    let servers = [1, 2, 3].map(|id| cluster.start(id));
    let [online, offline, node] =
        ["online", "offline", "2"].map(|name| cluster.data.join(name).display().to_string());
    cluster.ok(&["--write-quorum", "all", "-e", "put a 1; put b 2; delete b"]);

    assert_eq!(cluster.ok(&["backup", &online]), "saved 1 keys, 2 bytes\n");
    assert!(run(&["backup", &offline, "--from", &node]).err.contains("stop it first"));

    drop(servers);
    let before = contents(&node);
    let saved = run(&["backup", &offline, "--from", &node]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    assert!(saved.err.contains("missing"), "{saved:?}");
    assert!(contents(&node) == before, "{saved:?}");
    assert_eq!(fs::read(&online).unwrap(), fs::read(&offline).unwrap());

    let new = Server::alone();
    assert_eq!(run(&["--nodes", &new.address, "restore", &online]).out, "restored 1 keys, 2 bytes\n");
    assert_eq!(run_on(&[&new.address], "scan").out, "a = 1\n");
}

#[test]
fn values_and_backups_can_be_piped() {
    let old = Server::alone();
    let new = Server::alone();
    let value = b"\xff\0\\n\r\n";
    assert!(piped(&["--nodes", &old.address, "put-file", "k", "-"], value).status.success());

    let saved = piped(&["--nodes", &old.address, "backup", "-"], b"");
    assert_eq!(String::from_utf8_lossy(&saved.stderr), "saved 1 keys, 7 bytes\n");

    let truncated = piped(&["--nodes", &new.address, "restore", "-"], &saved.stdout[..40]);
    assert_failed(&truncated.into(), "unexpected end of file");

    for source in ["-", "/dev/stdin"] {
        assert!(piped(&["--nodes", &new.address, "restore", source], &saved.stdout).status.success());
    }
    assert_eq!(piped(&["--nodes", &new.address, "get", "k"], b"").stdout, [&value[..], b"\n"].concat());

    assert_failed(
        &run(&["--nodes", &new.address, "put-file", "k", "/dev/zero"]),
        "exceeds the limit of 2 MiB",
    );
}

#[test]
fn backup_of_empty_store_overwrites_earlier_backup_only_with_force() {
    let empty = Server::alone();
    let directory = tempdir().unwrap();
    let file = directory.path().join("nightly");
    fs::write(&file, FORMAT_1).unwrap();

    let backup = ["--nodes", &empty.address, "backup", file.to_str().unwrap()];
    assert_failed(&run(&backup), "--force");
    assert_eq!(contents(&directory), [(file.clone(), FORMAT_1.to_vec())].into());

    assert_eq!(run(&[&backup[..], &["--force"]].concat()).out, "saved 0 keys, 0 bytes\n");
    assert_eq!(run(&backup).code, Some(0), "an empty backup can be overwritten without --force");
}

#[test]
fn backup_replaces_an_earlier_one_whose_keys_have_all_expired() {
    let server = Server::alone();
    let directory = tempdir().unwrap();
    let file = directory.path().join("nightly");
    let backup_after = |script: &str| {
        assert_eq!(run(&["--nodes", &server.address, "-e", script]).code, Some(0));
        run(&["--nodes", &server.address, "backup", file.to_str().unwrap()]).out
    };

    assert_eq!(backup_after("put a 1; put b 1; put c 1"), "saved 3 keys, 6 bytes\n");
    assert_eq!(backup_after("delete a; delete b; delete c; put d 1"), "saved 1 keys, 2 bytes\n");
    assert_eq!(run(&["verify", file.to_str().unwrap()]).out, "verified 1 keys, 2 bytes\n");
}

#[test]
fn verify_detects_truncation_and_damage_at_every_byte() {
    assert!(verify(FORMAT_1, ignore_progress).unwrap().keys > 0);

    for at in 0..FORMAT_1.len() {
        let mut damaged = FORMAT_1.to_vec();
        damaged[at] ^= 1;

        assert!(verify(&FORMAT_1[..at], ignore_progress).is_err(), "truncated at {at}");
        assert!(verify(&damaged[..], ignore_progress).is_err(), "damaged at {at}");
    }
}

#[test]
fn verify_command_succeeds_only_for_complete_backup_with_keys() {
    let server = Server::alone();
    let empty = piped(&["--nodes", &server.address, "-t", "20s", "backup", "-"], b"").stdout;
    drop(server);

    let directory = tempdir().unwrap();
    let file = directory.path().join("backup");
    let path = file.to_str().unwrap();
    assert_failed(&run(&["verify", path]), path);

    for (backup, code) in [(FORMAT_1, 0), (&FORMAT_1[..FORMAT_1.len() - 1], 1), (b"", 1), (&empty, 4)] {
        fs::write(&file, backup).unwrap();

        assert_eq!(run(&["verify", path]).code, Some(code));
        assert_eq!(piped(&["verify", "-"], backup).status.code(), Some(code));
    }
}

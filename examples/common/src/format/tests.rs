use super::*;
use crate::Directory;
use crate::testing::Disk;

const ENTRIES: TableDefinition<u8, u32> = TableDefinition::new("entries");
const VERSION_2: Format<'_> = Format { name: "storage", version: 2, tables: &["entries"] };

/// Increments a counter, so that tests can see how many migrations took effect.
fn migrate(transaction: &WriteTransaction, _: Found) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(ENTRIES)?;
    let count = table.get(0)?.map_or(0, |count| count.value());
    table.insert(0, count + 1)?;
    Ok(())
}

fn open(disk: &Disk, format: &Format<'_>) -> Result<Database, Error> {
    Unchecked::on(disk.backend()).map_err(redb::Error::from)?.accept(format, migrate)
}

/// Returns a disk whose database has no format mark and was not closed cleanly, so redb has to repair it when
/// it is opened.
fn unmarked() -> Disk {
    let disk = Disk::new();
    let database = database::on(disk.backend()).unwrap();
    let transaction = database.begin_write().unwrap();
    migrate(&transaction, Found::Empty).unwrap();
    transaction.commit().unwrap();

    disk.lose_power();
    disk
}

#[test]
fn rejected_data_is_not_modified() {
    let unmarked = unmarked();
    let marked = Disk::new();
    drop(open(&marked, &VERSION_2).unwrap());
    let renamed = Format { tables: &["entries", "numbers"], ..VERSION_2 };

    for (disk, format, message) in [
        (&marked, Format { name: "raft", ..VERSION_2 }, "another program, storage"),
        (
            &marked,
            Format { version: 1, ..VERSION_2 },
            "storage format 2, but this release supports only up to format 1",
        ),
        (&marked, renamed, "\"numbers\" is missing"),
        (&unmarked, renamed, "\"numbers\" is missing"),
        (&unmarked, Format { name: "raft", version: 3, tables: &["log"] }, "another program, storage"),
    ] {
        let before = disk.bytes();

        let error = open(disk, &format).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
        assert!(disk.bytes() == before, "{message}: the disk was changed");
    }
}

#[test]
fn migration_applies_once_despite_power_failure() {
    for syncs in 0.. {
        let disk = unmarked();
        disk.fail_after_syncs(syncs);
        let finished = open(&disk, &VERSION_2).is_ok();
        disk.lose_power();

        let database = open(&disk, &VERSION_2).unwrap();
        let table = database.begin_read().unwrap().open_table(ENTRIES).unwrap();
        assert_eq!(table.get(0).unwrap().unwrap().value(), 2, "after {syncs} syncs");

        if finished {
            assert!(syncs > 0);
            break;
        }
    }
}

#[test]
fn rejects_directory_of_another_program() {
    let root = Directory::new(None, "format");
    let directory = root.path().join("a/b");
    prepare_directory(&directory, &["storage.redb"]).unwrap();
    let file = directory.join("storage.redb");
    let _database = Unchecked::open(&file).unwrap().accept(&VERSION_2, migrate).unwrap();
    assert!(matches!(Unchecked::open(&file), Err(DatabaseError::DatabaseAlreadyOpen)));

    prepare_directory(&directory, &["storage.redb"]).unwrap();
    let error = prepare_directory(&directory, &["log.redb", "state.redb"]).unwrap_err();
    assert!(error.to_string().contains("another program, storage"), "{error}");
}

#[test]
fn parents_of_new_directories_are_synced() {
    let root = Directory::new(None, "format");
    let root = root.path();
    let mut synced = Vec::new();

    // On the second pass, the directory already exists but is empty.

    for _ in 0..2 {
        let sync = |parent: &Path| {
            assert!(root.join("a/b").exists());
            synced.push(parent.to_owned());
            Ok(())
        };
        prepare(&root.join("a/b"), &["storage.redb"], sync).unwrap();
    }
    assert_eq!(synced, [root.join("a"), root.to_owned(), root.join("a")]);

    let fails = |_: &Path| Err(io::Error::other("no sync"));
    prepare(&root.join("c"), &["storage.redb"], fails).unwrap_err();
    prepare(&root.join("a/b"), &["storage.redb"], fails)
        .expect("an existing directory may be a mounted volume");
}

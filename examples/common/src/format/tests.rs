use super::*;
use crate::Directory;
use crate::testing::Disk;

const ENTRIES: TableDefinition<u8, u32> = TableDefinition::new("entries");
const SECOND: Format<'_> = Format { name: "storage", version: 2, tables: &["entries"] };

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

/// Returns the disk of a killed process that wrote no mark. redb has to repair it on opening.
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
fn refused_data_keeps_every_byte() {
    let (unmarked, marked) = (unmarked(), Disk::new());
    drop(open(&marked, &SECOND).unwrap());
    let renamed = Format { tables: &["entries", "numbers"], ..SECOND };

    for (disk, format, message) in [
        (&marked, Format { name: "raft", ..SECOND }, "another program, storage"),
        (&marked, Format { version: 1, ..SECOND }, "format 2 of storage, which is newer than format 1"),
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
fn a_migration_takes_effect_once_wherever_the_power_fails() {
    for syncs in 0.. {
        let disk = unmarked();
        disk.fail_after_syncs(syncs);
        let finished = open(&disk, &SECOND).is_ok();
        disk.lose_power();

        let database = open(&disk, &SECOND).unwrap();
        let table = database.begin_read().unwrap().open_table(ENTRIES).unwrap();
        assert_eq!(table.get(0).unwrap().unwrap().value(), 2, "after {syncs} syncs");

        if finished {
            assert!(syncs > 0);
            break;
        }
    }
}

#[test]
fn the_directory_of_another_program_is_refused() {
    let root = Directory::new(None, "format");
    let directory = root.path().join("a/b");
    prepare_directory(&directory, &["storage.redb"]).unwrap();
    let file = directory.join("storage.redb");
    let _database = Unchecked::open(&file).unwrap().accept(&SECOND, migrate).unwrap();
    assert!(matches!(Unchecked::open(&file), Err(DatabaseError::DatabaseAlreadyOpen)));

    prepare_directory(&directory, &["storage.redb"]).unwrap();
    let error = prepare_directory(&directory, &["log.redb", "state.redb"]).unwrap_err();
    assert!(error.to_string().contains("another program, storage"), "{error}");
}

#[test]
fn each_new_directory_is_synced_into_its_parent() {
    let root = Directory::new(None, "format");
    let (root, mut synced) = (root.path(), Vec::new());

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
    prepare(&root.join("a/b"), &["storage.redb"], fails).expect("it may be a mounted volume");
}

//! Migrates a database from format 1, which stores all values inline, to format 2.

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, TableHandle, WriteTransaction};

use super::values::{self, INLINE};
use super::{ENTRIES, MESSAGES, Result, message, remove_message, set_message, visit};
use crate::proto::{Range, Version};

/// The message that holds the range of keys whose large values may still be inline.
const UNMOVED: &str = "unmoved";
/// The number of bytes moved per transaction. Later transactions reuse the space that earlier ones free.
const STEP: usize = 4 << 20;

/// Converts the tables to the new schema. After this, all data can be read.
pub(crate) fn begin(transaction: &WriteTransaction) -> Result<()> {
    // Release 0.1.1 ignores the format marker, and would serve large values as empty ones. It does reject a
    // table of an unexpected type, so change this table's key type to lock it out.
    let old = TableDefinition::<&str, &[u8]>::new("messages of format 1");
    transaction.rename_table(TableDefinition::<&str, &[u8]>::new(MESSAGES.name()), old)?;
    for row in transaction.open_table(old)?.iter()? {
        let (name, message) = row?;
        transaction.open_table(MESSAGES)?.insert(name.value().as_bytes(), message.value())?;
    }
    transaction.delete_table(old)?;

    values::clear(transaction)?;
    set_message(transaction, UNMOVED, &Range::default())
}

/// Moves large values out of their rows. After a crash, resumes where it left off.
pub(crate) fn finish(database: &Database) -> Result<()> {
    while step(database)? {}
    Ok(())
}

/// Moves one batch of values. Returns `false` if there was nothing left to move.
fn step(database: &Database) -> Result<bool> {
    let before = database.begin_read()?;
    let Some(range) = message(&before, UNMOVED)? else { return Ok(false) };

    let transaction = database.begin_write()?;
    let mut moved = 0;
    remove_message(&transaction, UNMOVED)?;

    visit(&before, &range, |key, Version { generation, number, writer }, value| {
        if moved >= STEP {
            set_message(&transaction, UNMOVED, &Range { start: key.to_vec().into(), ..Range::default() })?;
            return Ok(false);
        }

        if let Some(value) = value.filter(|value| value.length() > INLINE) {
            let value = value.read()?;
            let inline = values::insert(&transaction, key, &value)?;
            transaction.open_table(ENTRIES)?.insert(key, (generation, number, writer, Some(inline)))?;
            moved += value.len();
        }
        Ok(true)
    })?;

    drop(before);
    transaction.commit()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use common::database;
    use common::testing::Disk as TestDisk;
    use gorums::NodeId;

    use super::*;
    use crate::tables::{DELETED, FORMAT, List, NODE, get, set};

    #[test]
    fn migration_survives_power_failure_and_locks_out_old_release() {
        const OLD: TableDefinition<&str, &[u8]> = TableDefinition::new("messages");

        let device = TestDisk::new();
        let lengths = [0, 2 << 20, INLINE, 2 << 20, INLINE + 1, 100_000];
        let entries = || (0..).zip(lengths).map(|(key, length)| ([key], vec![key; length]));

        // Write a database in format 1.
        let old = database::on(device.backend()).unwrap();
        let disk = old.begin_write().unwrap();
        set(&disk, NODE, 1).unwrap();
        disk.open_table(OLD).unwrap();
        disk.open_table(List::new(DELETED)).unwrap();
        for (key, value) in entries() {
            disk.open_table(ENTRIES).unwrap().insert(&key[..], (1, 2, 3, Some(&*value))).unwrap();
        }
        disk.commit().unwrap();
        drop(old);

        let check = |disk: &redb::ReadTransaction, unmoved| {
            let version = Some(Version { generation: 1, number: 2, writer: 3 });
            for (key, value) in entries() {
                let held = get(disk, &key, true)?;
                assert_eq!(held.version, version, "{key:?}");
                assert!(held.value.unwrap() == value, "{key:?}");
            }

            let rows = disk.open_table(ENTRIES)?;
            assert_eq!(
                rows.iter()?.flatten().filter(|(_, row)| row.value().3.unwrap().len() > INLINE).count(),
                unmoved
            );

            disk.open_table(OLD).unwrap_err();
            Ok(())
        };

        // Run only the first step of the migration.
        let file = common::format::Unchecked::on(device.backend()).unwrap();
        let begun = file.accept(&FORMAT, |disk, _| begin(disk)).unwrap();
        assert!(step(&begun).unwrap());
        check(&begun.begin_read().unwrap(), 2).unwrap();

        // Reopening the disk after a power failure finishes the migration.
        device.lose_power();
        drop(begun);
        crate::Disk::on(device.backend(), NodeId::new(1).unwrap())
            .unwrap()
            .read(|disk| check(disk, 0))
            .unwrap();
    }
}

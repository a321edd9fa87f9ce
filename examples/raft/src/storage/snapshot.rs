//! Sends snapshots from a read-only view of the state, and receives them into staging tables.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use redb::{
    Database, ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, TableError,
    TableHandle, WriteTransaction,
};
use tokio::sync::Notify;

use crate::proto::Record;
use crate::storage::state_tables::{self, Rows, TABLES};
use crate::storage::worker::Worker;
use crate::types::SnapshotMeta;

/// The name prefix for tables that are waiting to be deleted.
const ASIDE: &str = "aside_";
/// The approximate number of bytes that one job deletes.
const DELETED_AT_ONCE: usize = 1 << 20;
/// The extra bytes charged for each deleted row, because even small rows take time to delete.
const ROW_OVERHEAD: usize = 256;
/// The number of chunks between syncs. Syncing regularly leaves little to sync before the reply to the last
/// chunk.
const SYNCED_EVERY: u64 = 64;

/// The data of an outgoing or incoming snapshot.
#[derive(Clone, Debug)]
pub(crate) enum SnapshotData {
    /// A point-in-time view of the local state.
    View(Arc<View>),
    /// A snapshot from another node that is in the staging tables, identified by its transfer number.
    Staged(u64),
}

/// A read-only view of the state at the time that the view was created.
pub(crate) struct View {
    transaction: ReadTransaction,
    meta: SnapshotMeta,
    worker: Worker,
}

/// A cursor into a [`View`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    table: usize,
    /// The last key that was read.
    key: Option<Bytes>,
}

impl View {
    pub(crate) fn new(transaction: ReadTransaction, worker: Worker) -> io::Result<Self> {
        let meta = state_tables::meta(&transaction)?;
        Ok(Self { transaction, meta, worker })
    }

    pub(crate) fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Reads about `bytes` bytes of rows from `position`. Returns them with the next position, which is
    /// `None` after the last row.
    pub(crate) async fn chunk(
        self: &Arc<Self>,
        position: Position,
        bytes: usize,
    ) -> io::Result<(Vec<Record>, Option<Position>)> {
        let view = self.clone();
        self.worker.run(move || view.read(position, bytes)).await
    }

    fn read(&self, mut position: Position, limit: usize) -> io::Result<(Vec<Record>, Option<Position>)> {
        let mut records = Vec::new();
        let mut bytes = 0;

        while let Some((table, _)) = TABLES.get(position.table) {
            let rows = self.transaction.open_table(*table).map_err(io::Error::other)?;
            let after = position.key.as_deref().map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
            let range = rows.range((after, std::ops::Bound::Unbounded)).map_err(io::Error::other)?;

            for row in range {
                let (key, value) = row.map_err(io::Error::other)?;
                let key = key.value();
                let value = value.value();
                if bytes + key.len() + value.len() > limit && !records.is_empty() {
                    return Ok((records, Some(position)));
                }

                bytes += key.len() + value.len();
                let key = Bytes::copy_from_slice(key);
                let value = Bytes::copy_from_slice(value);
                position.key = Some(key.clone());
                records.push(Record { table: position.table as u32, key, value });
            }
            position = Position { table: position.table + 1, key: None };
        }

        Ok((records, None))
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// Holds the chunks of an incoming snapshot until all of them have arrived.
///
/// A transfer's chunks arrive in order. The first chunk of a new transfer replaces the staged chunks, unless
/// they form a complete snapshot that is waiting to be installed. The worker processes chunks one at a time,
/// so two transfers never mix.
#[derive(Clone, Debug)]
pub(crate) struct Stage {
    database: Arc<Database>,
    worker: Worker,
    staged: Arc<Mutex<Staged>>,
    /// Notified when tables are set aside for deletion.
    aside: Arc<Notify>,
}

/// The contents of the staging tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Staged {
    #[default]
    Nothing,
    /// A transfer's chunks up to, but not including, `next`.
    Part { transfer: u64, next: u64 },
    /// All chunks of a transfer.
    Whole { transfer: u64 },
}

/// A guard that keeps a complete snapshot staged until the engine has installed or rejected it.
#[derive(Debug)]
pub(crate) struct Kept {
    stage: Stage,
    transfer: u64,
}

impl Drop for Kept {
    fn drop(&mut self) {
        let mut staged = self.stage.staged();
        if *staged == (Staged::Whole { transfer: self.transfer }) {
            *staged = Staged::Nothing;
        }
    }
}

impl Stage {
    pub(crate) fn new(database: Arc<Database>, worker: Worker) -> Self {
        Self { database, worker, staged: Arc::default(), aside: Arc::default() }
    }

    fn staged(&self) -> MutexGuard<'_, Staged> {
        self.staged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stages a chunk, first clearing the stage if the chunk starts a new transfer. A duplicate of the
    /// previous chunk is ignored. Returns false if the chunk is out of order.
    pub(crate) async fn put(&self, transfer: u64, sequence: u64, records: Vec<Record>) -> io::Result<bool> {
        let this = self.clone();
        let put = move || {
            match *this.staged() {
                Staged::Whole { .. } => return Ok(false),
                Staged::Part { transfer: known, next } if sequence > 0 && known == transfer => {
                    if next == sequence + 1 {
                        return Ok(true);
                    }
                    if next != sequence {
                        return Ok(false);
                    }
                }
                Staged::Nothing | Staged::Part { .. } if sequence > 0 => return Ok(false),
                Staged::Nothing | Staged::Part { .. } => {}
            }

            *this.staged() = Staged::Nothing;
            if sequence == 0 {
                clear(&this.database)?;
                this.aside.notify_one();
            }

            put(&this.database, &records, (sequence + 1).is_multiple_of(SYNCED_EVERY))?;
            *this.staged() = Staged::Part { transfer, next: sequence + 1 };
            Ok(true)
        };
        self.worker.run(put).await
    }

    /// Marks a transfer as complete, so that it cannot be replaced. Returns `None` if its chunks are no
    /// longer staged.
    pub(crate) fn keep(&self, transfer: u64) -> Option<Kept> {
        let mut staged = self.staged();
        match *staged {
            Staged::Part { transfer: known, .. } if known == transfer => {
                *staged = Staged::Whole { transfer };
                Some(Kept { stage: self.clone(), transfer })
            }
            _ => None,
        }
    }

    /// Replaces the state with the staged snapshot, which is on disk when this returns. Must be called from a
    /// worker job.
    pub(crate) fn install(&self, transfer: u64, meta: &SnapshotMeta) -> io::Result<()> {
        let staged = *self.staged();
        if staged != (Staged::Whole { transfer }) {
            return Err(io::Error::other("the snapshot is no longer available"));
        }

        install(&self.database, meta)?;
        *self.staged() = Staged::Nothing;
        self.aside.notify_one();
        Ok(())
    }

    /// Deletes the tables that have been set aside, including any from before a restart, until the future is
    /// dropped. It works in small batches, so that other worker jobs can run in between.
    pub(crate) async fn delete_aside(self) {
        loop {
            let database = self.database.clone();
            match self.worker.run(move || delete_some(&database)).await {
                Ok(true) => {}
                Ok(false) => self.aside.notified().await,
                Err(error) => {
                    tracing::warn!("cannot delete the state that a snapshot replaced: {error}");
                    return;
                }
            }
        }
    }
}

fn clear(database: &Database) -> io::Result<()> {
    state_tables::write(database, false, |transaction| {
        TABLES.iter().try_for_each(|(_, staged)| put_aside(transaction, *staged))
    })
}

/// Renames a table, if it exists, so that it can be deleted later. Deleting it now would read all of its rows
/// while the snapshot's sender waits.
fn put_aside(transaction: &WriteTransaction, table: Rows) -> io::Result<()> {
    let aside = format!("{ASIDE}{:016x}", rand::random::<u64>());
    match transaction.rename_table(table, TableDefinition::<&[u8], &[u8]>::new(&aside)) {
        Ok(()) | Err(TableError::TableDoesNotExist(_)) => Ok(()),
        Err(error) => Err(io::Error::other(error)),
    }
}

/// Deletes a batch of rows from the tables that were set aside. Returns false if there is nothing left to
/// delete.
fn delete_some(database: &Database) -> io::Result<bool> {
    state_tables::write(database, false, |transaction| {
        let mut names =
            transaction.list_tables().map_err(io::Error::other)?.map(|table| table.name().to_owned());
        let Some(name) = names.find(|name| name.starts_with(ASIDE)) else { return Ok(false) };
        let table = TableDefinition::<&[u8], &[u8]>::new(&name);
        let mut rows = transaction.open_table(table).map_err(io::Error::other)?;

        let mut bytes = 0;
        while bytes < DELETED_AT_ONCE
            && let Some((key, value)) = rows.pop_first().map_err(io::Error::other)?
        {
            bytes += ROW_OVERHEAD + key.value().len() + value.value().len();
        }

        let is_empty = rows.is_empty().map_err(io::Error::other)?;
        drop(rows);
        if is_empty {
            transaction.delete_table(table).map_err(io::Error::other)?;
        }
        Ok(true)
    })
}

fn put(database: &Database, records: &[Record], durable: bool) -> io::Result<()> {
    state_tables::write(database, durable, |transaction| {
        for group in records.chunk_by(|a, b| a.table == b.table) {
            let number = group[0].table as usize;
            let (_, staged) = TABLES.get(number).ok_or_else(|| io::Error::other("there is no such table"))?;
            let mut table = transaction.open_table(*staged).map_err(io::Error::other)?;
            for record in group {
                table.insert(&record.key[..], &record.value[..]).map_err(io::Error::other)?;
            }
        }
        Ok(())
    })
}

fn install(database: &Database, meta: &SnapshotMeta) -> io::Result<()> {
    state_tables::write(database, true, |transaction| {
        for (table, staged) in TABLES {
            // Create the staging table if the snapshot had no rows for it.
            drop(transaction.open_table(staged).map_err(io::Error::other)?);
            put_aside(transaction, table)?;
            transaction.rename_table(staged, table).map_err(io::Error::other)?;
        }
        state_tables::put_meta(transaction, meta)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use redb::ReadableDatabase;
    use redb::backends::InMemoryBackend;
    use tokio::time::timeout;

    use super::*;
    use crate::storage::state_tables::{Origin, STORE};
    use crate::types::{StoredMembership, log_id};

    fn record(key: &'static str) -> Vec<Record> {
        vec![Record { table: 0, key: key.into(), value: "v".into() }]
    }

    #[tokio::test]
    async fn chunks_of_two_transfers_do_not_mix() {
        let database = Arc::new(Database::builder().create_with_backend(InMemoryBackend::new()).unwrap());
        state_tables::write(&database, true, |write| state_tables::create(write, 1, Origin::Format3))
            .unwrap();
        let stage = Stage::new(database.clone(), Worker::Inline(Arc::default()));

        assert!(!stage.put(7, 1, record("early")).await.unwrap(), "chunk 0 is missing");
        for (transfer, sequence, key, is_accepted) in [
            (7, 0, "a", true),
            (7, 1, "b", true),
            (8, 0, "x", true),
            (7, 2, "c", false),
            (8, 1, "y", true),
            (8, 1, "again", true),
            (8, 3, "z", false),
        ] {
            assert_eq!(
                stage.put(transfer, sequence, record(key)).await.unwrap(),
                is_accepted,
                "{transfer}: {sequence}"
            );
        }

        let meta =
            SnapshotMeta { last_log_id: Some(log_id(1, 9)), last_membership: StoredMembership::default() };
        assert!(stage.keep(7).is_none());
        assert!(stage.install(8, &meta).is_err(), "the transfer is not marked as complete yet");

        let kept = stage.keep(8).unwrap();
        assert!(!stage.put(9, 0, record("q")).await.unwrap(), "a complete snapshot cannot be replaced");
        stage.install(8, &meta).unwrap();
        drop(kept);

        let read = database.begin_read().unwrap();
        let rows = read.open_table(STORE).unwrap();
        let keys: Vec<_> = rows.range(..).unwrap().map(|row| row.unwrap().0.value().to_vec()).collect();
        assert_eq!(keys, [b"x".to_vec(), b"y".to_vec()]);
        assert_eq!(state_tables::meta(&read).unwrap().last_log_id, meta.last_log_id);

        assert!(!stage.put(8, 2, record("late")).await.unwrap());
        assert!(stage.put(9, 0, record("q")).await.unwrap());
        drop(stage.keep(9).unwrap());
        assert!(stage.put(10, 0, record("r")).await.unwrap(), "a released snapshot can be replaced");
    }

    /// Deleting a large state inline would exceed the snapshot sender's timeout.
    #[tokio::test(start_paused = true)]
    async fn old_state_is_deleted_in_background_after_install() {
        let database = Arc::new(Database::builder().create_with_backend(InMemoryBackend::new()).unwrap());
        state_tables::write(&database, true, |write| state_tables::create(write, 1, Origin::Format3))
            .unwrap();
        let stage = Stage::new(database.clone(), Worker::Inline(Arc::default()));
        let meta =
            SnapshotMeta { last_log_id: Some(log_id(1, 9)), last_membership: StoredMembership::default() };

        for (transfer, key) in [(1, "old"), (2, "new")] {
            for sequence in 0..2 {
                let records = (0..1_000).map(|number| Record {
                    table: 0,
                    key: format!("{key}{sequence}{number}").into(),
                    value: vec![0; 1_000].into(),
                });
                assert!(stage.put(transfer, sequence, records.collect()).await.unwrap());
            }
            let _kept = stage.keep(transfer).unwrap();
            stage.install(transfer, &meta).unwrap();
        }

        // Counts the rows in the store, and the rows that are waiting to be deleted.
        let rows = || {
            let read = database.begin_read().unwrap();
            let tables = read.list_tables().unwrap();
            let aside = tables.filter(|table| table.name().starts_with(ASIDE));
            let aside: u64 = aside.map(|table| read.open_untyped_table(table).unwrap().len().unwrap()).sum();
            (read.open_table(STORE).unwrap().len().unwrap(), aside)
        };
        assert_eq!(rows(), (2_000, 2_000), "installing should not delete any rows");

        while rows().1 == 2_000 {
            assert!(delete_some(&database).unwrap());
        }
        assert!(rows().1 > 0, "rows should be deleted in batches");

        // Simulate a restart before all rows have been deleted.
        let restarted = Stage::new(database.clone(), Worker::Inline(Arc::default()));
        timeout(Duration::from_secs(1), restarted.delete_aside()).await.unwrap_err();
        assert_eq!(rows(), (2_000, 0));
    }
}

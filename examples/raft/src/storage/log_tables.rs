//! The tables in the log database.

use std::io;
use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use gorums::ClusterId;
use prost::Message;
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use crate::cluster_id::Assignment;
use crate::storage::Flaw;
use crate::storage::tail::size_limit;
use crate::types::{Entry, LogId, Vote};
use crate::{convert, proto};

pub(crate) const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
pub(crate) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

const NODE: &str = "node";
const IDENTITY: &str = "identity";
/// The key for the roster of the other nodes' directories.
const DISKS: &str = "disks";
/// The key for the entry that a [`Flaw`] refers to.
const LOST: &str = "lost";
/// The key for the kind of [`Flaw`]. If it is absent, the kind is [`Flaw::OldCopy`].
const FLAW: &str = "flaw";
const DIVERGED: &[u8] = b"diverged";
const HALF_RECOVERED: &[u8] = b"half recovered";
/// The key for the highest entry that was ever truncated from the log.
const TRUNCATED: &str = "truncated";
/// The key for the longest election timeout that a leader may rely on, in milliseconds.
const ELECTION_TIMEOUT: &str = "election timeout";
const VOTE: &str = "vote";
const PURGED: &str = "purged";
const COMMITTED: &str = "committed";

/// The log's tables. All methods block on disk I/O.
#[derive(Debug)]
pub(crate) struct LogTables {
    database: Database,
    /// Whether durable writes are actually synced. This is false only when a test injects a defect.
    synced: bool,
    /// The cause of the first failed write. On later writes, redb reports only that an earlier one failed.
    failure: OnceLock<String>,
}

impl LogTables {
    pub(crate) fn new(database: Database, synced: bool) -> Self {
        Self { database, synced, failure: OnceLock::new() }
    }

    pub(crate) fn bounds(&self) -> io::Result<(Option<LogId>, Option<LogId>)> {
        bounds(&self.database)
    }

    /// Returns the cluster id assignments in the log, with their indices. Scans the whole log.
    pub(crate) fn assignments(&self) -> io::Result<Vec<(u64, ClusterId)>> {
        let mut found = Vec::new();
        find(&self.database, |entry| {
            found.extend(Assignment::of_entry(entry).map(|assignment| (entry.log_id.index(), assignment.id)));
            None::<()>
        })?;
        Ok(found)
    }

    /// Appends entries and waits until they are on disk. Saves `committed` in the same transaction.
    pub(crate) fn append(&self, entries: &[(u64, Vec<u8>)], committed: Option<LogId>) -> io::Result<()> {
        self.write(true, |transaction| {
            if let Some(committed) = committed {
                put(transaction, COMMITTED, &proto::LogId::from(&committed).encode_to_vec())?;
            }

            let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
            for (index, entry) in entries {
                log.insert(index, entry.as_slice()).map_err(io::Error::other)?;
            }
            Ok(())
        })
    }

    /// Reads the entries in `range`, up to `limit` bytes. The first entry is always included.
    pub(crate) fn entries(&self, range: Range<u64>, limit: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut fits = size_limit(limit);
        if range.is_empty() {
            return Ok(entries);
        }

        let read = self.database.begin_read().map_err(io::Error::other)?;
        let log = read.open_table(LOG).map_err(io::Error::other)?;
        let rows = log.range(range).map_err(io::Error::other)?;

        for row in rows {
            let (_, entry) = row.map_err(io::Error::other)?;
            if !fits(entry.value().len()) {
                break;
            }
            entries.push(decode(entry.value())?);
        }
        Ok(entries)
    }

    /// Returns the highest entry that the log contains, or contained before a truncation.
    pub(crate) fn reached(&self) -> io::Result<Option<LogId>> {
        let truncated = message::<proto::LogId>(&self.database, TRUNCATED)?.map(Into::into);
        Ok(self.bounds()?.0.max(truncated))
    }

    /// Removes the entries from index `first` onwards, and records how far the log had
    /// [reached](Self::reached).
    pub(crate) fn truncate(&self, first: u64) -> io::Result<()> {
        let reached = self.reached()?;
        self.write(true, |transaction| {
            if let Some(reached) = reached {
                put(transaction, TRUNCATED, &proto::LogId::from(&reached).encode_to_vec())?;
            }

            let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
            log.retain_in(first.., |_, _| false).map_err(io::Error::other)
        })
    }

    /// Removes the entries up to and including `upto`. This is not synced, because it is harmless if they
    /// reappear after a crash.
    pub(crate) fn purge(&self, upto: LogId) -> io::Result<()> {
        self.write(false, |transaction| {
            let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
            log.retain_in(..=upto.index(), |_, _| false).map_err(io::Error::other)?;
            put(transaction, PURGED, &proto::LogId::from(&upto).encode_to_vec())
        })
    }

    pub(crate) fn vote(&self) -> io::Result<Option<Vote>> {
        Ok(message::<proto::Ballot>(&self.database, VOTE)?.map(Into::into))
    }

    pub(crate) fn save_vote(&self, vote: &Vote) -> io::Result<()> {
        self.put_meta(VOTE, &proto::Ballot::from(vote).encode_to_vec())
    }

    pub(crate) fn election_timeout(&self) -> io::Result<Option<Duration>> {
        let ms =
            meta(&self.database, ELECTION_TIMEOUT)?.map(|bytes| bytes[..].try_into().map(u64::from_be_bytes));
        Ok(ms.transpose().map_err(io::Error::other)?.map(Duration::from_millis))
    }

    pub(crate) fn save_election_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.put_meta(ELECTION_TIMEOUT, &(timeout.as_millis() as u64).to_be_bytes())
    }

    pub(crate) fn summary(&self) -> io::Result<Summary> {
        summary(&self.database)
    }

    pub(crate) fn disks(&self) -> io::Result<Option<proto::Disks>> {
        message(&self.database, DISKS)
    }

    pub(crate) fn save_disks(&self, disks: &proto::Disks) -> io::Result<()> {
        self.put_meta(DISKS, &disks.encode_to_vec())
    }

    pub(crate) fn flaw(&self) -> io::Result<Option<Flaw>> {
        flaw(&self.database)
    }

    pub(crate) fn save_flaw(&self, flaw: Flaw) -> io::Result<()> {
        let (kind, entry) = match flaw {
            Flaw::OldCopy(entry) => (&[][..], (&entry).into()),
            Flaw::Diverged(entry) => (DIVERGED, (&entry).into()),
            Flaw::HalfRecovered => (HALF_RECOVERED, proto::LogId::default()),
        };
        self.write(true, |transaction| {
            put(transaction, FLAW, kind)?;
            put(transaction, LOST, &entry.encode_to_vec())
        })
    }

    /// Empties the log so that it continues after `first`, and discards all metadata from the old cluster.
    pub(crate) fn begin_cluster(&self, first: LogId, vote: &Vote) -> io::Result<()> {
        self.write(true, |transaction| {
            transaction.delete_table(LOG).map_err(io::Error::other)?;
            transaction.open_table(LOG).map_err(io::Error::other)?;

            put(transaction, PURGED, &proto::LogId::from(&first).encode_to_vec())?;
            put(transaction, VOTE, &proto::Ballot::from(vote).encode_to_vec())?;
            put(transaction, DISKS, &proto::Disks::default().encode_to_vec())?;

            let mut meta = transaction.open_table(META).map_err(io::Error::other)?;
            [COMMITTED, TRUNCATED, LOST, FLAW, ELECTION_TIMEOUT]
                .into_iter()
                .try_for_each(|key| meta.remove(key).map(drop).map_err(io::Error::other))
        })
    }

    pub(crate) fn committed(&self) -> io::Result<Option<LogId>> {
        Ok(message::<proto::LogId>(&self.database, COMMITTED)?.map(Into::into))
    }

    fn put_meta(&self, key: &str, value: &[u8]) -> io::Result<()> {
        self.write(true, |transaction| put(transaction, key, value))
    }

    fn write(&self, durable: bool, work: impl FnOnce(&WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        self.commit(durable, work)
            .map_err(|error| io::Error::other(self.failure.get_or_init(|| error.to_string()).clone()))
    }

    fn commit(
        &self,
        durable: bool,
        work: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut transaction = self.database.begin_write().map_err(io::Error::other)?;
        if !(durable && self.synced) {
            transaction.set_durability(Durability::None).map_err(io::Error::other)?;
        }

        work(&transaction)?;
        transaction.commit().map_err(io::Error::other)
    }
}

/// A log's owner and progress.
pub(crate) struct Summary {
    pub(crate) node: Option<u32>,
    /// The random number that pairs the log with its node's state.
    pub(crate) identity: Option<u64>,
    /// Whether the node has ever voted or stored an entry.
    pub(crate) is_used: bool,
    pub(crate) purged: Option<LogId>,
}

pub(crate) fn summary(database: &Database) -> io::Result<Summary> {
    let node = meta(database, NODE)?.map(|bytes| bytes[..].try_into().map(u32::from_be_bytes));
    let identity = meta(database, IDENTITY)?.map(|bytes| bytes[..].try_into().map(u64::from_be_bytes));
    let purged = message::<proto::LogId>(database, PURGED)?.map(Into::into);

    Ok(Summary {
        node: node.transpose().map_err(io::Error::other)?,
        identity: identity.transpose().map_err(io::Error::other)?,
        is_used: purged.is_some()
            || meta(database, VOTE)?.is_some()
            || find(database, |_| Some(()))?.is_some(),
        purged,
    })
}

/// Returns the ids of the last entry and of the last purged entry.
pub(crate) fn bounds(database: &Database) -> io::Result<(Option<LogId>, Option<LogId>)> {
    let purged: Option<LogId> = message::<proto::LogId>(database, PURGED)?.map(Into::into);

    let read = database.begin_read().map_err(io::Error::other)?;
    let log = read.open_table(LOG).map_err(io::Error::other)?;
    let last = match log.last().map_err(io::Error::other)? {
        Some((_, entry)) => Some(decode(entry.value())?.log_id),
        None => None,
    };
    Ok((last.max(purged), purged))
}

pub(crate) fn flaw(database: &Database) -> io::Result<Option<Flaw>> {
    let Some(entry) = message::<proto::LogId>(database, LOST)? else { return Ok(None) };
    Ok(Some(match meta(database, FLAW)?.as_deref() {
        Some(DIVERGED) => Flaw::Diverged(entry.into()),
        Some(HALF_RECOVERED) => Flaw::HalfRecovered,
        _ => Flaw::OldCopy(entry.into()),
    }))
}

/// Creates any missing tables, and records the node's id and identity.
pub(crate) fn create(transaction: &WriteTransaction, node: u32, identity: u64) -> io::Result<()> {
    transaction.open_table(LOG).map_err(io::Error::other)?;
    put(transaction, NODE, &node.to_be_bytes())?;
    put(transaction, IDENTITY, &identity.to_be_bytes())
}

/// Records `node` as the log's owner, if the log was created for another node.
pub(crate) fn claim(database: &Database, node: u32) -> io::Result<()> {
    if summary(database)?.node == Some(node) {
        return Ok(());
    }
    let transaction = database.begin_write().map_err(io::Error::other)?;
    put(&transaction, NODE, &node.to_be_bytes())?;
    transaction.commit().map_err(io::Error::other)
}

/// Scans the entries in order until `select` returns `Some`.
pub(crate) fn find<T>(
    database: &Database,
    mut select: impl FnMut(&Entry) -> Option<T>,
) -> io::Result<Option<T>> {
    let read = database.begin_read().map_err(io::Error::other)?;
    let log = read.open_table(LOG).map_err(io::Error::other)?;
    for row in log.iter().map_err(io::Error::other)? {
        let (_, entry) = row.map_err(io::Error::other)?;
        if let Some(found) = select(&decode(entry.value())?) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn message<M: Message + Default>(database: &Database, key: &str) -> io::Result<Option<M>> {
    meta(database, key)?.map(|bytes| M::decode(bytes.as_slice()).map_err(io::Error::other)).transpose()
}

fn meta(database: &Database, key: &str) -> io::Result<Option<Vec<u8>>> {
    let read = database.begin_read().map_err(io::Error::other)?;
    let meta = read.open_table(META).map_err(io::Error::other)?;
    let value = meta.get(key).map_err(io::Error::other)?;
    Ok(value.map(|value| value.value().to_vec()))
}

fn put(transaction: &WriteTransaction, key: &str, value: &[u8]) -> io::Result<()> {
    let mut meta = transaction.open_table(META).map_err(io::Error::other)?;
    meta.insert(key, value).map(drop).map_err(io::Error::other)
}

fn decode(entry: &[u8]) -> io::Result<Entry> {
    let entry = proto::Entry::decode(entry).map_err(io::Error::other)?;
    convert::entry(entry).map_err(io::Error::other)
}

//! The tables in the state database.

use std::io;

use bytes::Bytes;
use prost::Message;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, Table, TableDefinition, TableError,
    WriteTransaction,
};

use crate::proto;
use crate::types::{LogId, SnapshotMeta, StoredMembership};

/// A table with byte keys and values. Every replicated table has this type, so that snapshots can copy rows
/// without interpreting them.
pub(crate) type Rows = TableDefinition<'static, &'static [u8], &'static [u8]>;
pub(crate) type RowsOf<'t> = Table<'t, &'static [u8], &'static [u8]>;

/// The key-value store. Each value is prefixed with its 8-byte revision.
pub(crate) const STORE: Rows = TableDefinition::new("store");
/// Session records, keyed by their 8-byte client id.
pub(crate) const SESSIONS: Rows = TableDefinition::new("sessions");
/// Sessions in order of last use. Each key is the log index of that use followed by the client id, 8 bytes
/// each.
pub(crate) const SESSIONS_BY_USE: Rows = TableDefinition::new("sessions_by_use");
pub(crate) const APPLICATION: Rows = TableDefinition::new("application");
/// Counters, keyed by name.
pub(crate) const COUNTERS: Rows = TableDefinition::new("counters");

/// The tables in a snapshot, each paired with the staging table that receives it. Snapshot records refer to a
/// table by its index here.
pub(crate) const TABLES: [(Rows, Rows); 5] = [
    (STORE, TableDefinition::new("staged_store")),
    (SESSIONS, TableDefinition::new("staged_sessions")),
    (SESSIONS_BY_USE, TableDefinition::new("staged_sessions_by_use")),
    (APPLICATION, TableDefinition::new("staged_application")),
    (COUNTERS, TableDefinition::new("staged_counters")),
];

/// The state's metadata, including the last applied entry and the membership at that point.
pub(crate) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
const APPLIED: &str = "applied";
const IDENTITY: &str = "identity";
const ORIGIN: &str = "origin";

/// The format in which a node's data was first created.
///
/// Older releases accepted entries from sessions that were never opened (`opened` is 0), under different
/// rules. The original format identifies the release, and therefore the rule for replaying those entries.
/// Later releases do not propose such entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The first write of an unopened session is always executed.
    Format1 = 1,
    /// The first write of an unopened session is rejected once any session has expired.
    Format2 = 2,
    /// The node may have joined a cluster of either earlier format. The first write of an unopened session is
    /// rejected once an opened session has expired.
    Format3 = 3,
}

/// The state's tables, opened in one write transaction.
pub(crate) struct StateTables<'t> {
    pub(crate) store: RowsOf<'t>,
    pub(crate) sessions: RowsOf<'t>,
    pub(crate) sessions_by_use: RowsOf<'t>,
    pub(crate) application: RowsOf<'t>,
    pub(crate) counters: RowsOf<'t>,
    pub(crate) origin: Origin,
}

impl<'t> StateTables<'t> {
    pub(crate) fn open(transaction: &'t WriteTransaction, origin: Origin) -> io::Result<Self> {
        let open = |table| transaction.open_table(table).map_err(io::Error::other);
        Ok(Self {
            store: open(STORE)?,
            sessions: open(SESSIONS)?,
            sessions_by_use: open(SESSIONS_BY_USE)?,
            application: open(APPLICATION)?,
            counters: open(COUNTERS)?,
            origin,
        })
    }
}

/// Runs `work` in a write transaction. If `durable` is set, the changes are on disk when this returns.
pub(crate) fn write<T>(
    database: &Database,
    durable: bool,
    work: impl FnOnce(&WriteTransaction) -> io::Result<T>,
) -> io::Result<T> {
    let mut transaction = database.begin_write().map_err(io::Error::other)?;
    if !durable {
        transaction.set_durability(Durability::None).map_err(io::Error::other)?;
    }

    let result = work(&transaction)?;
    transaction.commit().map_err(io::Error::other)?;
    Ok(result)
}

/// Creates any missing tables, and records the node's identity and the data's origin.
pub(crate) fn create(transaction: &WriteTransaction, identity: u64, origin: Origin) -> io::Result<()> {
    drop(StateTables::open(transaction, origin)?);
    let mut meta = transaction.open_table(META).map_err(io::Error::other)?;
    meta.insert(IDENTITY, &identity.to_be_bytes()[..]).map_err(io::Error::other)?;
    if meta.get(ORIGIN).map_err(io::Error::other)?.is_none() {
        meta.insert(ORIGIN, &[origin as u8][..]).map_err(io::Error::other)?;
    }
    Ok(())
}

pub(crate) fn origin(read: &redb::ReadTransaction) -> io::Result<Origin> {
    let table = read.open_table(META).map_err(io::Error::other)?;
    match table.get(ORIGIN).map_err(io::Error::other)?.as_ref().map(redb::AccessGuard::value) {
        Some([1]) => Ok(Origin::Format1),
        Some([2]) => Ok(Origin::Format2),
        Some([3]) => Ok(Origin::Format3),
        _ => Err(io::Error::other("the state's original format version is missing or invalid")),
    }
}

/// Reads the value of `key` in `table`.
pub(crate) fn row(database: &Database, table: Rows, key: &[u8]) -> io::Result<Option<Bytes>> {
    let read = database.begin_read().map_err(io::Error::other)?;
    let table = read.open_table(table).map_err(io::Error::other)?;
    let value = table.get(key).map_err(io::Error::other)?;
    Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
}

/// Reads the last applied entry and membership.
pub(crate) fn meta(read: &redb::ReadTransaction) -> io::Result<SnapshotMeta> {
    let table = match read.open_table(META) {
        Ok(table) => table,
        Err(TableError::TableDoesNotExist(_)) => return Ok(empty()),
        Err(error) => return Err(io::Error::other(error)),
    };

    let Some(meta) = table.get(APPLIED).map_err(io::Error::other)? else { return Ok(empty()) };
    let meta = proto::SnapshotMeta::decode(meta.value()).map_err(io::Error::other)?;
    meta.try_into().map_err(io::Error::other)
}

/// Reads the random number that pairs the state with its node's log.
pub(crate) fn identity(database: &Database) -> io::Result<Option<u64>> {
    let read = database.begin_read().map_err(io::Error::other)?;
    let table = read.open_table(META).map_err(io::Error::other)?;
    let identity = table.get(IDENTITY).map_err(io::Error::other)?;
    identity
        .map(|bytes| bytes.value().try_into().map(u64::from_be_bytes))
        .transpose()
        .map_err(io::Error::other)
}

fn empty() -> SnapshotMeta {
    SnapshotMeta { last_log_id: None, last_membership: StoredMembership::default() }
}

/// Stores the last applied entry and membership.
pub(crate) fn put_meta(transaction: &WriteTransaction, meta: &SnapshotMeta) -> io::Result<()> {
    let mut table = transaction.open_table(META).map_err(io::Error::other)?;
    let meta = proto::SnapshotMeta::from(meta).encode_to_vec();
    table.insert(APPLIED, meta.as_slice()).map(drop).map_err(io::Error::other)
}

/// Returns `meta`, updated for a newly applied entry.
pub(crate) fn after(
    mut meta: SnapshotMeta,
    entry: LogId,
    membership: Option<StoredMembership>,
) -> SnapshotMeta {
    meta.last_log_id = Some(entry);
    if let Some(membership) = membership {
        meta.last_membership = membership;
    }
    meta
}

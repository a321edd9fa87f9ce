//! The tables in a node's database, which hold entries, key lists, numbers and messages.

pub(crate) mod migration;
mod values;

use std::collections::HashMap;
use std::ops::Bound;

use bytes::Bytes;
use common::format::Format;
use prost::Message;
use redb::{
    ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, TableError, TableHandle,
    WriteTransaction,
};

pub(crate) use self::values::Value;
use crate::page::Room;
use crate::proto::{CollectReply, CollectRequest, Entry, Founders, Held, Part, Range, Version};

/// Version 1 (release 0.1.1) has no format marker. Version 2 stores the cluster id in [`MEMBERSHIP`], and
/// large [`values`] in separate tables.
pub(crate) const FORMAT: Format<'static> =
    Format { name: "storage", version: 2, tables: &["entries", "numbers", "messages", DELETED] };

/// A key's version, and its value unless the key was deleted. An empty value may be a placeholder for a
/// [large one](values).
type Row<'a> = (u64, u64, u64, Option<&'a [u8]>);
const ENTRIES: TableDefinition<&[u8], Row<'static>> = TableDefinition::new("entries");
const NUMBERS: TableDefinition<&str, u64> = TableDefinition::new("numbers");
const MESSAGES: TableDefinition<&[u8], &[u8]> = TableDefinition::new("messages");

/// The list of deleted keys whose tombstones have not been removed yet.
pub(crate) const DELETED: &str = "deleted";
/// The id of the node that last used the data. See [`owner`].
pub(crate) const NODE: &str = "node";
/// Set to 1 once the node is ready.
pub(crate) const READY: &str = "ready";
/// Set to 1 by releases up to 0.2.0 on a node that started a store alone. They mark such a node as
/// [lost](LOST) by clearing [`READY`].
pub(crate) const ALONE: &str = "alone";
/// Set to 1 once the operator has declared that the node is new. See [`Disk::init`](crate::Disk::init).
pub(crate) const VOUCHED: &str = "vouched";
/// Set to 1 if the node's peers have found that it has lost its disk. It then never starts a store.
pub(crate) const LOST: &str = "lost";
/// The name of the record that lists the store's initial members.
pub(crate) const FOUNDERS: &str = "founders";
/// The name of the record that holds the membership state.
pub(crate) const MEMBERSHIP: &str = "membership";
/// The node's generation, which is used to remove tombstones safely. See [`collect`](crate::collect).
pub(crate) const GENERATION: &str = "generation";
/// The counter that detects rollbacks. See [`checkpoints`](crate::replica::checkpoints).
pub(crate) const CHECKPOINT: &str = "checkpoint";
/// A random number that identifies the data directory. It is assigned when the node first becomes ready.
pub(crate) const DIRECTORY: &str = "directory";
/// Set to 1 once a peer has reported a checkpoint that proves that the directory was rolled back.
pub(crate) const OLD_COPY: &str = "old copy";
/// The id of a peer that has continued from an old copy of its directory, without writes that this node may hold.
pub(crate) const DIVERGED: &str = "diverged";
/// The name of the record that holds the peers' checkpoints, and this node's recent runs.
pub(crate) const CHECKPOINTS: &str = "checkpoints";

/// Returns the name of the list of keys for which `node` has missed writes.
pub(crate) fn missed_by(node: u32) -> String {
    format!("{MISSED_BY}{node}")
}
const MISSED_BY: &str = "missed by ";

type List<'a> = TableDefinition<'a, &'static [u8], ()>;
type Result<T> = std::result::Result<T, redb::Error>;

/// Creates the tables of a new database.
pub(crate) fn create(transaction: &WriteTransaction, node: u32) -> Result<()> {
    clear(transaction)?;
    transaction.open_table(MESSAGES)?;
    set(transaction, NODE, node.into())
}

/// Returns the node that owns the data. There is no owner until the node has started a store or begun to join
/// one. Before that, it has acknowledged nothing, and its id may have been a mistake.
pub(crate) fn owner(transaction: &ReadTransaction) -> Result<Option<u64>> {
    let is_used = has_begun(transaction)?
        || number(transaction, READY)? > 0
        || !transaction.open_table(ENTRIES)?.is_empty()?;
    is_used.then(|| number(transaction, NODE)).transpose()
}

/// Returns whether the node knows every initial member's disk number, or has saved the members of a store
/// that it is joining.
pub(crate) fn has_begun(transaction: &ReadTransaction) -> Result<bool> {
    let founders: Founders = message(transaction, FOUNDERS)?.unwrap_or_default();
    if founders.nodes.is_empty() {
        return Ok(message::<Vec<u8>>(transaction, MEMBERSHIP)?.is_some());
    }
    Ok(founders.missing().is_empty())
}

/// Returns the number stored under `name`, or 0 if it was never set.
pub(crate) fn number(transaction: &ReadTransaction, name: &str) -> Result<u64> {
    let numbers = transaction.open_table(NUMBERS)?;
    let number = numbers.get(name)?;
    Ok(number.map_or(0, |number| number.value()))
}

/// Raises the number stored under `name` to at least `to`, and returns the result.
pub(crate) fn raise(transaction: &WriteTransaction, name: &str, to: u64) -> Result<u64> {
    let mut numbers = transaction.open_table(NUMBERS)?;
    let number = numbers.get(name)?.map_or(0, |number| number.value());
    if to > number {
        numbers.insert(name, to)?;
    }
    Ok(number.max(to))
}

pub(crate) fn set(transaction: &WriteTransaction, name: &str, to: u64) -> Result<()> {
    transaction.open_table(NUMBERS)?.insert(name, to)?;
    Ok(())
}

/// Increments the [`CHECKPOINT`]. Call this in every transaction whose loss should be detected as a rollback.
pub(crate) fn count_change(transaction: &WriteTransaction) -> Result<()> {
    let mut numbers = transaction.open_table(NUMBERS)?;
    let number = numbers.get(CHECKPOINT)?.map_or(0, |number| number.value());
    numbers.insert(CHECKPOINT, number.saturating_add(1))?;
    Ok(())
}

/// Returns the message stored under `name`, if any.
pub(crate) fn message<M: Message + Default>(transaction: &ReadTransaction, name: &str) -> Result<Option<M>> {
    let messages = transaction.open_table(MESSAGES)?;
    let bytes = messages.get(name.as_bytes())?;
    let message = bytes.map(|bytes| M::decode(bytes.value())).transpose();
    message.map_err(|error| redb::Error::Corrupted(format!("{name}: {error}")))
}

pub(crate) fn set_message(transaction: &WriteTransaction, name: &str, message: &impl Message) -> Result<()> {
    transaction.open_table(MESSAGES)?.insert(name.as_bytes(), &*message.encode_to_vec())?;
    Ok(())
}

pub(crate) fn remove_message(transaction: &WriteTransaction, name: &str) -> Result<()> {
    transaction.open_table(MESSAGES)?.remove(name.as_bytes())?;
    Ok(())
}

/// Removes all entries.
pub(crate) fn clear(transaction: &WriteTransaction) -> Result<()> {
    transaction.delete_table(ENTRIES)?;
    transaction.delete_table(List::new(DELETED))?;
    transaction.open_table(ENTRIES)?;
    transaction.open_table(List::new(DELETED))?;
    values::clear(transaction)
}

/// Returns the total number of entries, and the number of keys in `list`.
pub(crate) fn count(transaction: &ReadTransaction, list: &str) -> Result<(u64, u64)> {
    let listed = match transaction.open_table(List::new(list)) {
        Err(TableError::TableDoesNotExist(_)) => 0,
        keys => keys?.len()?,
    };
    Ok((transaction.open_table(ENTRIES)?.len()?, listed))
}

/// Returns a key's version and value, along with the node's generation.
pub(crate) fn get(transaction: &ReadTransaction, key: &[u8], with_value: bool) -> Result<Held> {
    let Entry { version, value, .. } =
        lookup(transaction, &transaction.open_table(ENTRIES)?, key, with_value)?;
    Ok(Held { version, value, generation: number(transaction, GENERATION)? })
}

/// Calls `visitor` for each entry in `range`, in order, until it returns `false`. Returns whether there may
/// be more entries.
pub(crate) fn visit(
    transaction: &ReadTransaction,
    range: &Range,
    mut visitor: impl FnMut(&[u8], Version, Option<Value<'_>>) -> Result<bool>,
) -> Result<bool> {
    let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&*range.end) };
    if matches!(end, Bound::Excluded(end) if end <= &*range.start) {
        return Ok(false);
    }

    for row in transaction.open_table(ENTRIES)?.range((Bound::Included(&*range.start), end))? {
        let (key, row) = row?;
        let (generation, number, writer, value) = row.value();
        let value = value.map(|inline| Value::new(transaction, key.value(), inline)).transpose()?;
        if !visitor(key.value(), Version { generation, number, writer }, value)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the first page of entries in `range` that are newer than those in `known`.
pub(crate) fn newer(transaction: &ReadTransaction, range: &Range, known: &[Entry]) -> Result<Part> {
    let known: HashMap<_, _> = known.iter().map(|entry| (&*entry.key, entry.version)).collect();

    let mut entries = Vec::new();
    let mut room = Room::default();
    let more = visit(transaction, range, |key, version, value| {
        if known.get(key).is_some_and(|known| *known >= Some(version)) {
            return Ok(true);
        }

        let fits = room.take(key, value.map(Value::length));
        if fits {
            entries.push(entry(key, version, value)?);
        }
        Ok(fits)
    })?;

    Ok(Part { entries, more, generation: number(transaction, GENERATION)? })
}

/// Returns the entries for one page of the keys in `list`, beginning at `start`, along with the node's
/// generation. The page has at most `limit` entries. A key without an entry is returned without a version.
pub(crate) fn listed(transaction: &ReadTransaction, list: &str, start: &[u8], limit: usize) -> Result<Part> {
    let generation = number(transaction, GENERATION)?;
    let mut entries = Vec::new();
    let mut room = Room::default();

    let keys = match transaction.open_table(List::new(list)) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(Part { entries, more: false, generation }),
        keys => keys?,
    };
    let table = transaction.open_table(ENTRIES)?;

    for row in keys.range(start..)? {
        let entry = lookup(transaction, &table, row?.0.value(), true)?;
        if entries.len() == limit || !room.take(&entry.key, entry.value.as_ref().map(Bytes::len)) {
            return Ok(Part { entries, more: true, generation });
        }
        entries.push(entry);
    }
    Ok(Part { entries, more: false, generation })
}

/// Stores the entries that are newer than those in the table. If `generation` is too old, stores nothing and
/// returns `false`. See [`collect`](crate::collect).
pub(crate) fn put(transaction: &WriteTransaction, entries: &[Entry], generation: u64) -> Result<bool> {
    if generation < raise(transaction, GENERATION, 0)?.saturating_sub(1) {
        return Ok(false);
    }

    let mut table = transaction.open_table(ENTRIES)?;
    let mut deleted = transaction.open_table(List::new(DELETED))?;
    let mut has_changed = false;
    for entry in entries {
        let Some(version) = entry.version else { continue };
        let Version { generation, number, writer } = version;

        if let Some(row) = table.get(&*entry.key)? {
            let (generation, number, writer, inline) = row.value();
            if (Version { generation, number, writer }) >= version {
                continue;
            }
            if matches!(inline, Some([])) {
                values::remove(transaction, &entry.key)?;
            }
        }

        let inline =
            entry.value.as_ref().map(|value| values::insert(transaction, &entry.key, value)).transpose()?;
        table.insert(&*entry.key, (generation, number, writer, inline))?;
        match entry.value {
            Some(_) => deleted.remove(&*entry.key)?,
            None => deleted.insert(&*entry.key, ())?,
        };
        has_changed = true;
    }

    if has_changed {
        count_change(transaction)?;
    }
    Ok(true)
}

/// Adds keys to a list.
pub(crate) fn add(transaction: &WriteTransaction, list: &str, entries: &[Entry]) -> Result<()> {
    let mut keys = transaction.open_table(List::new(list))?;
    entries.iter().try_for_each(|entry| keys.insert(&*entry.key, ()).map(drop)).map_err(Into::into)
}

/// Removes the keys of `entries` from `list`, except for keys whose stored version has changed in the
/// meantime.
pub(crate) fn remove(transaction: &WriteTransaction, list: &str, entries: &[Entry]) -> Result<()> {
    let table = transaction.open_table(ENTRIES)?;
    let mut keys = transaction.open_table(List::new(list))?;
    for entry in entries {
        if version(&table, &entry.key)? == entry.version {
            keys.remove(&*entry.key)?;
        }
    }
    Ok(())
}

/// Deletes the lists of missed writes for all nodes except `nodes`.
pub(crate) fn keep_missed(transaction: &WriteTransaction, nodes: &[u32]) -> Result<()> {
    let kept: Vec<_> = nodes.iter().map(|node| missed_by(*node)).collect();
    let lists = transaction.list_tables()?.map(|list| list.name().to_owned());
    let old: Vec<_> = lists.filter(|list| list.starts_with(MISSED_BY) && !kept.contains(list)).collect();
    for list in old {
        transaction.delete_table(List::new(&list))?;
    }
    Ok(())
}

/// Raises the generation, and reports which of the requested tombstones this node lacks. If `forget` is set,
/// removes the ones that it has.
pub(crate) fn collect(transaction: &WriteTransaction, request: &CollectRequest) -> Result<CollectReply> {
    let generation = raise(transaction, GENERATION, request.generation)?;
    let mut table = transaction.open_table(ENTRIES)?;
    let mut deleted = transaction.open_table(List::new(DELETED))?;

    let mut missing = Vec::new();
    for (index, entry) in (0..).zip(&request.deleted) {
        if version(&table, &entry.key)? != entry.version {
            missing.push(index);
        } else if request.forget {
            table.remove(&*entry.key)?;
            deleted.remove(&*entry.key)?;
        }
    }
    Ok(CollectReply { generation, missing })
}

fn version(table: &impl ReadableTable<&'static [u8], Row<'static>>, key: &[u8]) -> Result<Option<Version>> {
    Ok(table.get(key)?.map(|row| {
        let (generation, number, writer, _) = row.value();
        Version { generation, number, writer }
    }))
}

fn lookup(
    transaction: &ReadTransaction,
    table: &impl ReadableTable<&'static [u8], Row<'static>>,
    key: &[u8],
    with_value: bool,
) -> Result<Entry> {
    let row = table.get(key)?;
    let Some((generation, number, writer, inline)) = row.as_ref().map(redb::AccessGuard::value) else {
        return Ok(Entry { key: Bytes::copy_from_slice(key), ..Entry::default() });
    };
    let value =
        inline.filter(|_| with_value).map(|inline| Value::new(transaction, key, inline)).transpose()?;
    entry(key, Version { generation, number, writer }, value)
}

fn entry(key: &[u8], version: Version, value: Option<Value<'_>>) -> Result<Entry> {
    let value = value.map(Value::read).transpose()?;
    Ok(Entry { key: Bytes::copy_from_slice(key), version: Some(version), value })
}

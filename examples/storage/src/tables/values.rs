//! Large values, which are stored separately from their versions.
//!
//! redb reads whole pages, and rounds their size up to a power of two. Stored inline, a 2 MiB value would
//! take 4 MiB, and would be read on every lookup of its version or of an adjacent key. Instead, the row holds
//! an empty value, and the bytes are split into page-sized pieces.

use bytes::Bytes;
use redb::{ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};

use super::Result;

/// The maximum length of a value stored inline. Longer values are stored separately.
pub(super) const INLINE: usize = 4000;
/// The size of a piece. Even with the longest key, a piece fits in a 64 KiB page.
const PIECE: usize = 62 << 10;

const LENGTHS: TableDefinition<&[u8], u32> = TableDefinition::new("lengths");
/// The pieces of large values, indexed by key and offset.
const PIECES: TableDefinition<(&[u8], u32), &[u8]> = TableDefinition::new("pieces");

/// A value that has not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct Value<'a> {
    transaction: &'a ReadTransaction,
    key: &'a [u8],
    inline: &'a [u8],
    length: usize,
}

impl<'a> Value<'a> {
    /// Creates a handle to the value of `key`, given the `inline` bytes in its row.
    pub(super) fn new(transaction: &'a ReadTransaction, key: &'a [u8], inline: &'a [u8]) -> Result<Self> {
        let length = match inline {
            [] => transaction.open_table(LENGTHS)?.get(key)?.map_or(0, |length| length.value() as usize),
            _ => inline.len(),
        };
        Ok(Self { transaction, key, inline, length })
    }

    pub(crate) fn length(self) -> usize {
        self.length
    }

    pub(crate) fn read(self) -> Result<Bytes> {
        if self.inline.len() == self.length {
            return Ok(Bytes::copy_from_slice(self.inline));
        }

        let pieces = self.transaction.open_table(PIECES)?;
        let mut value = Vec::with_capacity(self.length);
        for offset in (0..self.length as u32).step_by(PIECE) {
            let missing = || {
                redb::Error::Corrupted(format!(
                    "part of the value of \"{}\" is missing",
                    self.key.escape_ascii()
                ))
            };
            value.extend_from_slice(pieces.get((self.key, offset))?.ok_or_else(missing)?.value());
        }
        Ok(value.into())
    }
}

/// Stores `value` separately if it is large, and returns the bytes to store in its row. Any previous large
/// value must have been [removed](remove).
pub(super) fn insert<'a>(transaction: &WriteTransaction, key: &[u8], value: &'a [u8]) -> Result<&'a [u8]> {
    if value.len() <= INLINE {
        return Ok(value);
    }

    transaction.open_table(LENGTHS)?.insert(key, value.len() as u32)?;
    let mut pieces = transaction.open_table(PIECES)?;
    for (offset, piece) in (0..).step_by(PIECE).zip(value.chunks(PIECE)) {
        pieces.insert((key, offset), piece)?;
    }
    Ok(&[])
}

/// Removes the large value of a key, if it has one.
pub(super) fn remove(transaction: &WriteTransaction, key: &[u8]) -> Result<()> {
    let length = transaction.open_table(LENGTHS)?.remove(key)?.map_or(0, |length| length.value());
    let mut pieces = transaction.open_table(PIECES)?;
    for offset in (0..length).step_by(PIECE) {
        pieces.remove((key, offset))?;
    }
    Ok(())
}

/// Creates the tables, or empties them.
pub(super) fn clear(transaction: &WriteTransaction) -> Result<()> {
    transaction.delete_table(LENGTHS)?;
    transaction.delete_table(PIECES)?;
    transaction.open_table(LENGTHS)?;
    transaction.open_table(PIECES)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use gorums::NodeId;
    use redb::ReadableTableMetadata;

    use super::*;
    use crate::proto::{Entry, Version};
    use crate::{Disk, tables};

    #[test]
    fn overwriting_a_value_leaves_no_stale_pieces() {
        let disk = Disk::in_memory(NodeId::new(1).unwrap()).unwrap();

        // Each case is a value length (`None` for a deletion) and the expected number of pieces.
        let kinds = [
            (None, 0),
            (Some(0), 0),
            (Some(INLINE), 0),
            (Some(INLINE + 1), 1),
            (Some(PIECE), 1),
            (Some(2 * PIECE + 1), 3),
        ];
        let pairs = kinds.into_iter().flat_map(|first| kinds.map(|second| [first, second]));
        let pieces = || disk.read(|disk| Ok(disk.open_table(PIECES)?.len()?)).unwrap();

        for (number, (length, expected)) in (1..).zip(pairs.flatten()) {
            let value = length.map(|length| (number..).take(length).map(|byte| (byte % 251) as u8).collect());
            let entry = |number, value| Entry {
                key: "k".into(),
                version: Some(Version { number, ..Version::default() }),
                value,
            };

            let entries = [entry(number, value.clone()), entry(0, Some(vec![0; PIECE].into()))];
            disk.write_now(move |disk| tables::put(disk, &entries, 0)).unwrap();

            assert!(
                disk.read(|disk| tables::get(disk, b"k", true)).unwrap().value == value,
                "write {number}"
            );
            assert_eq!(pieces(), expected);
        }

        disk.write_now(tables::clear).unwrap();
        assert_eq!(pieces(), 0);
    }
}

//! The bounds of a page: entries that are read, sent or written at once.

use bytes::Bytes;

use crate::proto::Entry;

/// The maximum number of entries. Clients wait for transactions with this many entries.
pub(crate) const PAGE: usize = 256;
/// The maximum size of their keys and values. A single entry may be longer.
const PAGE_BYTES: usize = 1 << 20;

/// Counts the entries and bytes of a page.
#[derive(Default)]
pub(crate) struct Room {
    entries: usize,
    bytes: usize,
}

impl Room {
    /// Adds an entry with a value of this length. Returns whether it still fits. The first one always does.
    pub(crate) fn take(&mut self, key: &[u8], length: Option<usize>) -> bool {
        self.entries += 1;
        self.bytes += key.len() + length.unwrap_or(0);
        self.entries == 1 || (self.entries <= PAGE && self.bytes <= PAGE_BYTES)
    }
}

/// The first possible key after these entries; the empty key if there are none.
pub(crate) fn after(entries: &[Entry]) -> Bytes {
    entries.last().map(|last| [&*last.key, &[0]].concat().into()).unwrap_or_default()
}

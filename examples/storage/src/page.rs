//! Size limits for a page, which is a batch of entries that are read, sent or written together.

use bytes::Bytes;

use crate::proto::Entry;

/// The maximum number of entries per page. Clients have to wait while a transaction of this size runs.
pub(crate) const PAGE: usize = 256;
/// The maximum total size of a page's keys and values. A single entry may exceed it.
const PAGE_BYTES: usize = 1 << 20;

/// Tracks how full a page is.
#[derive(Default)]
pub(crate) struct Room {
    entries: usize,
    bytes: usize,
}

impl Room {
    /// Adds an entry whose value is `length` bytes long, and returns whether it fits. The first entry always
    /// fits.
    pub(crate) fn take(&mut self, key: &[u8], length: Option<usize>) -> bool {
        self.entries += 1;
        self.bytes += key.len() + length.unwrap_or(0);
        self.entries == 1 || (self.entries <= PAGE && self.bytes <= PAGE_BYTES)
    }
}

/// Returns the smallest key that sorts after `entries`, or the empty key if there are no entries.
pub(crate) fn after(entries: &[Entry]) -> Bytes {
    entries.last().map_or_default(|last| [&*last.key, &[0]].concat().into())
}

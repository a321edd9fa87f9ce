//! Tracks which calls were sent on a stream, so that ending the stream does not require scanning every other
//! stream's calls.

use super::PendingTable;
use crate::id::MessageId;
use crate::link::ids::{Epoch, Ordinal};
use crate::util::ordered::sort_by_key;

/// The number of answered calls that may accumulate before the list is pruned. This amortizes the cost of
/// pruning, and takes 8 KiB of memory.
const PRUNE_SLACK: usize = 2048;

/// The slots of all calls that await a reply on one stream. It may also include calls that have since been
/// answered.
#[derive(Default)]
pub(crate) struct SentCalls {
    pub(super) slots: Vec<u32>,
    len_after_prune: usize,
}

impl SentCalls {
    /// Adds a call whose request was marked as sent.
    pub(crate) fn add(&mut self, id: MessageId) {
        self.slots.push(PendingTable::slot_index(id));
    }

    pub(crate) fn needs_pruning(&self) -> bool {
        self.slots.len() > 2 * self.len_after_prune + PRUNE_SLACK
    }

    /// Keeps only the calls that still await a reply on the given channel and stream.
    #[cold]
    pub(crate) fn prune(&mut self, table: &PendingTable, ordinal: Ordinal, epoch: Epoch) {
        // On a busy stream, the table's list of all in-flight calls is shorter than `self.slots`, so start
        // from that list instead. It is also sorted and free of duplicates.
        let scans_table = table.calls_in_flight() < self.slots.len();
        if scans_table {
            *self = table.all_calls();
        }

        self.slots.retain(|&index| {
            table.lock_slot(index).is_some_and(|slot| slot.entry.awaits_reply_on_stream(ordinal, epoch))
        });
        if !scans_table {
            sort_by_key(&mut self.slots, |index| *index);
            self.slots.dedup();
        }

        self.slots.shrink_to_fit();
        self.len_after_prune = self.slots.len();
    }
}

impl PendingTable {
    /// Returns the in-flight calls of all streams.
    pub(crate) fn all_calls(&self) -> SentCalls {
        SentCalls { slots: self.free_slots.lock().used_slots(), len_after_prune: 0 }
    }
}

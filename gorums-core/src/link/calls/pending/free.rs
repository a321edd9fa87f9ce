//! Tracks which slots of the call table are free. This module is pure logic.

use std::ops::Range;

use super::{MAX_SLOTS, PERMANENT_SLOTS};

/// The table shrinks only after the number of calls has dropped by this factor, so that a fluctuating load
/// keeps its memory.
const SHRINK_FACTOR: usize = 4;

/// Hands out the call table's free slots in ascending order. The search wraps around at 1.5 times the number
/// of slots in use.
///
/// Replies arrive in about the order in which their calls started, so slots are accessed sequentially and the
/// CPU can prefetch them. That matters once the table outgrows the CPU cache.
#[derive(Debug, Default)]
pub(super) struct FreeSlots {
    /// Whether each slot is free. Only the slots needed so far are included.
    is_free: Vec<bool>,
    pub(super) in_use: usize,
    /// The index at which the search for the next free slot starts.
    search_start: usize,
    /// The table shrinks when fewer slots than this are in use.
    shrinks_below: usize,
}

impl FreeSlots {
    /// Takes a free slot and returns its index, or `None` if all slots are in use.
    #[inline]
    pub(super) fn take(&mut self) -> Option<u32> {
        if self.in_use == MAX_SLOTS as usize {
            return None;
        }

        // At least a third of the slots before `end` are free, which keeps the search short.
        let end = (self.in_use + self.in_use / 2 + 1).min(MAX_SLOTS as usize);
        if end > PERMANENT_SLOTS as usize {
            self.shrinks_below = self.shrinks_below.max(self.in_use / SHRINK_FACTOR);
        }
        if self.is_free.len() < end {
            self.is_free.resize(end, true);
        }

        let first_free = |mut slots: Range<usize>| slots.find(|&slot| self.is_free[slot]);
        let slot = first_free(self.search_start..end).or_else(|| first_free(0..end))?;

        self.is_free[slot] = false;
        self.in_use += 1;
        self.search_start = slot + 1;
        Some(slot as u32)
    }

    /// Frees a slot. If the table should now shrink, returns the number of slots to keep for upcoming calls.
    #[inline]
    pub(super) fn give_back(&mut self, slot: u32) -> Option<u32> {
        self.is_free[slot as usize] = true;
        self.in_use -= 1;
        (self.in_use < self.shrinks_below).then(|| self.shrink())
    }

    #[cold]
    fn shrink(&mut self) -> u32 {
        let len = self.is_free.iter().rposition(|is_free| !is_free).map_or(0, |last| last + 1);
        self.is_free.truncate(len);
        self.is_free.shrink_to_fit();

        let kept = 2 * self.in_use;
        let has_pages = len.max(kept) > PERMANENT_SLOTS as usize;
        self.shrinks_below = if has_pages { self.in_use.div_ceil(SHRINK_FACTOR) } else { 0 };
        kept as u32
    }

    /// Returns the indices of the slots in use.
    pub(super) fn used_slots(&self) -> Vec<u32> {
        let mut used = Vec::new();
        for (index, is_free) in self.is_free.iter().enumerate() {
            if used.len() == self.in_use {
                break;
            }
            if !is_free {
                used.push(index as u32);
            }
        }
        used
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn slots_are_allocated_in_ascending_order_when_freed_randomly() {
        let mut free = FreeSlots::default();
        let mut random = fastrand::Rng::with_seed(1);
        let mut calls: Vec<_> = (0..1_000).map(|_| free.take().unwrap()).collect();
        let mut in_use: HashSet<_> = calls.iter().copied().collect();

        let mut last = 0;
        let mut wraparounds = 0;
        for _ in 0..10_000 {
            let ended = calls.swap_remove(random.usize(0..calls.len()));
            free.give_back(ended);
            in_use.remove(&ended);

            let slot = free.take().unwrap();
            assert!(in_use.insert(slot), "{slot}");
            assert!(slot < 1_500, "{slot}");
            wraparounds += usize::from(slot < last);
            last = slot;
            calls.push(slot);
        }

        // Each pass over the table allocates at least the 500 slots that were free when it began.
        assert!(wraparounds <= 20, "{wraparounds}");
        assert_eq!(free.in_use, 1_000);
        assert_eq!(free.used_slots().into_iter().collect::<HashSet<_>>(), in_use);
    }

    #[test]
    fn allocates_every_slot_and_restarts_from_zero_once_all_are_freed() {
        let mut free = FreeSlots::default();
        assert!((0..MAX_SLOTS).all(|slot| free.take() == Some(slot)));
        assert_eq!(free.take(), None);

        free.give_back(7);
        assert_eq!(free.take(), Some(7));
        assert_eq!(free.take(), None);

        (0..MAX_SLOTS).for_each(|slot| _ = free.give_back(slot));
        for _ in 0..3 {
            assert_eq!(free.take(), Some(0));
            free.give_back(0);
        }
    }
}

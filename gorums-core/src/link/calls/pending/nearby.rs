//! A hash function for the ids of this table, for maps that can outgrow the processor's cache.
//!
//! Calls that follow each other in a slot are mostly answered in the same order. Their hashes are consecutive, so that their
//! entries in a map are neighbours. With an ordinary hash, each of a slow node's stragglers would cost several cache misses.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::RandomState;

use super::SLOT_BITS;

/// How many generations of a slot are neighbours. A longer run would fill a group of the map, and make other ids probe further.
const RUN_LEN: u64 = 8;
/// The map compares this many of the highest bits of a hash before it reads a key, so they differ within a run.
const TAG_BITS: u32 = 7;

#[derive(Clone, Debug, Default)]
pub(crate) struct NearbyIds(RandomState);

impl BuildHasher for NearbyIds {
    type Hasher = IdHasher;

    #[inline]
    fn build_hasher(&self) -> IdHasher {
        IdHasher { runs: self.0.clone(), id: 0 }
    }
}

pub(crate) struct IdHasher {
    runs: RandomState,
    id: u64,
}

impl Hasher for IdHasher {
    #[inline]
    fn write_u64(&mut self, id: u64) {
        self.id = id;
    }

    fn write(&mut self, bytes: &[u8]) {
        self.id = self.runs.hash_one((self.id, bytes));
    }

    #[inline]
    fn finish(&self) -> u64 {
        let offset = (self.id >> SLOT_BITS) % RUN_LEN;
        let run = self.runs.hash_one(self.id - (offset << SLOT_BITS));
        run.wrapping_add(offset + (offset << (u64::BITS - TAG_BITS)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::id::MessageId;

    #[test]
    fn the_calls_of_a_slot_are_neighbours_and_no_two_ids_collide() {
        let ids = NearbyIds::default();
        let hash =
            |slot: u64, generation: u64| ids.hash_one(MessageId::from_wire(generation << SLOT_BITS | slot));
        for generation in 1..RUN_LEN {
            let (before, next) = (hash(5, generation - 1), hash(5, generation));
            assert_eq!(next as u32, (before as u32).wrapping_add(1));
            assert_ne!(next >> (u64::BITS - TAG_BITS), before >> (u64::BITS - TAG_BITS));
        }
        let all = (0..64).flat_map(|slot| (0..64).map(move |generation| (slot, generation)));
        let hashes: HashSet<_> = all.map(|(slot, generation)| hash(slot, generation)).collect();
        assert_eq!(hashes.len(), 64 * 64);
    }
}

//! Extra call table slots for bursts. They are allocated in pages, which are freed after the burst.

use std::sync::OnceLock;

use super::{MAX_SLOTS, PERMANENT_SLOTS, Slot};
use crate::util::sync::{MappedMutexGuard, Mutex, map_guard};

/// The number of slots that share a lock and an allocation. At this size, the empty pages for a million calls
/// take 160 KiB.
const PAGE_SLOTS: u32 = 256;

#[derive(Debug, Default)]
pub(super) struct Pages(OnceLock<Box<[Mutex<Page>]>>);

#[derive(Debug, Default)]
struct Page {
    slots: Vec<Slot>,
    /// The highest generation of any slot when the page was last freed.
    last_generation: u64,
}

impl Pages {
    /// Locks a slot, or returns `None` if its page is not allocated.
    #[cold]
    pub(super) fn lock(&self, index: u32) -> Option<MappedMutexGuard<'_, Slot>> {
        let (page, offset) = page_and_offset(index);
        let page = self.0.get()?.get(page)?.lock();
        (index < MAX_SLOTS && !page.slots.is_empty())
            .then(|| map_guard(page, move |page| &mut page.slots[offset]))
    }

    #[cold]
    pub(super) fn lock_or_allocate(&self, index: u32) -> MappedMutexGuard<'_, Slot> {
        let (page, offset) = page_and_offset(index);
        let pages =
            self.0.get_or_init(|| (0..MAX_SLOTS.div_ceil(PAGE_SLOTS)).map(|_| Mutex::default()).collect());

        let mut page = pages[page].lock();
        if page.slots.is_empty() {
            page.slots = (0..PAGE_SLOTS).map(|_| Slot::after(page.last_generation)).collect();
        }
        map_guard(page, move |page| &mut page.slots[offset])
    }

    /// Frees all empty pages, except those that cover the table's first `kept_slots` slots.
    #[cold]
    pub(super) fn free_unused(&self, kept_slots: u32) {
        let kept_pages = kept_slots.saturating_sub(PERMANENT_SLOTS).div_ceil(PAGE_SLOTS);
        let Some(pages) = self.0.get() else { return };

        for page in pages.get(kept_pages as usize..).unwrap_or_default() {
            let mut page = page.lock();
            if !page.slots.iter().any(|slot| slot.is_occupied) {
                let generations = page.slots.iter().map(|slot| slot.generation);
                page.last_generation = generations.fold(page.last_generation, u64::max);
                page.slots = Vec::new();
            }
        }
    }
}

fn page_and_offset(index: u32) -> (usize, usize) {
    let index = index - PERMANENT_SLOTS;
    ((index / PAGE_SLOTS) as usize, (index % PAGE_SLOTS) as usize)
}

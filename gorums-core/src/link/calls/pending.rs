//! The call table, which holds a pool's in-flight calls and looks them up by message id.
//!
//! An id combines a slot number with a generation: `generation << 20 | slot`. A slot can be reused
//! immediately, because a late reply no longer matches the slot's generation and is ignored. No entry
//! therefore outlives its call (I1, G4). An id also records [whether its call was
//! one-way](PendingTable::is_one_way), so this is known however late an answer arrives.
//!
//! The first slots are stored in segments that are never freed. Each of these slots has its own lock, which
//! is held only briefly. The remaining slots are stored in [`pages`].
//!
//! Lock order: hold either one slot or the free list, never both.

mod free;
mod pages;
mod sent;

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, Waker};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use self::free::FreeSlots;
use self::pages::Pages;
pub(crate) use self::sent::SentCalls;
use crate::error::Fault;
use crate::id::{Initiator, MessageId};
use crate::link::calls::entry::{Entry, EntryUpdate, Incoming, RawReply, StartTimes};
use crate::link::endpoint::stats::RequestStart;
use crate::link::ids::{Epoch, Ordinal, Target};
use crate::util::ordered::OrderedMap;
use crate::util::sync::{AtomicU64, CachePadded, MappedMutexGuard, Mutex, map_to_whole};
use crate::util::task::wake;

const SLOT_BITS: u32 = 20;
const MAX_SLOTS: u32 = (1 << SLOT_BITS) - 1;
/// A reserved slot number for one-way messages that have no entry in the table.
const NO_SLOT: u64 = MAX_SLOTS as u64;
/// The highest bit of a generation, which is set while the slot holds a one-way call.
const ONE_WAY: u64 = 1 << (u64::BITS - 2 - SLOT_BITS);
/// The number of slots in a segment. Even an idle client holds one segment, so it is small. Loom models use a
/// single slot, so that they have fewer states to explore.
const SEGMENT_SLOTS: u32 = if cfg!(gorums_model) { 1 } else { 16 };
/// Once more than this many calls are in flight, latency is measured for only one call in this many. That
/// sample is enough to maintain an average.
const LATENCY_SAMPLING_INTERVAL: usize = 8;
/// The number of segments. Together they hold 4,032 slots, which take about 1 MiB.
const SEGMENT_COUNT: usize = if cfg!(gorums_model) { 63 } else { 252 };
/// The number of slots that are stored in segments, and so are never freed.
const PERMANENT_SLOTS: u32 = SEGMENT_SLOTS * SEGMENT_COUNT as u32;

#[derive(Debug)]
pub(crate) struct PendingTable {
    initiator: Initiator,
    /// Randomly decides whether a call's latencies are recorded in histograms. `None` if metrics are
    /// disabled.
    histogram_sampler: Option<fn() -> bool>,
    segments: [OnceLock<Segment>; SEGMENT_COUNT],
    pages: Pages,
    free_slots: CachePadded<Mutex<FreeSlots>>,
    one_way_id_counter: CachePadded<AtomicU64>,
    /// Notified when the call in a [watched](Slot::is_watched) slot changes.
    watched_call_changed: Notify,
}

type Segment = Box<[CachePadded<Mutex<Slot>>; SEGMENT_SLOTS as usize]>;

#[derive(Debug)]
#[repr(C)]
struct Slot {
    generation: u64,
    is_occupied: bool,
    /// Whether a draining stream is waiting for this call to change.
    is_watched: bool,
    /// The state of the slot's current call. The next call in this slot reuses its allocations.
    entry: Entry,
    /// When the previous call in this slot started. It is kept to measure the latency of that call's late
    /// replies.
    previous_call_start: Option<StartTimes>,
}

/// An answer that was not delivered, because its call has ended or never existed.
#[derive(Debug, Default)]
pub(crate) struct LateAnswer {
    /// When the request was sent, for measuring latency. `None` unless its call was sampled for latency and
    /// no later call has ended in the same slot of the table.
    pub(crate) request_start: Option<RequestStart>,
}

impl PendingTable {
    pub(crate) fn new(initiator: Initiator) -> Self {
        Self {
            initiator,
            histogram_sampler: None,
            segments: std::array::from_fn(|_| OnceLock::new()),
            pages: Pages::default(),
            free_slots: CachePadded::default(),
            one_way_id_counter: CachePadded(AtomicU64::new(1)),
            watched_call_changed: Notify::new(),
        }
    }

    #[cfg(feature = "metrics-0-25")]
    pub(crate) fn with_histograms(self) -> Self {
        Self { histogram_sampler: Some(crate::observe::metrics::is_sampled), ..self }
    }

    pub(crate) fn initiator(&self) -> Initiator {
        self.initiator
    }

    /// Returns the number of in-flight calls.
    pub(crate) fn calls_in_flight(&self) -> usize {
        self.free_slots.lock().in_use
    }

    /// Registers a call, using `init_entry` to fill in its entry. Returns `None` if the table is full, at
    /// about a million calls.
    #[inline]
    pub(crate) fn register(&self, init_entry: impl FnOnce(&mut Entry)) -> Option<MessageId> {
        let (index, calls_in_flight) = {
            let mut free = self.free_slots.lock();
            (free.take()?, free.in_use)
        };

        let mut slot = self.lock_or_allocate_slot(index);
        init_entry(&mut slot.entry);

        if self.histogram_sampler.is_some_and(|is_sampled| is_sampled()) {
            slot.entry.sample_latency();
        } else if calls_in_flight > LATENCY_SAMPLING_INTERVAL
            && !(slot.generation + u64::from(index)).is_multiple_of(LATENCY_SAMPLING_INTERVAL as u64)
        {
            slot.entry.skip_latency_unless_staged();
        }

        slot.is_occupied = true;
        if slot.entry.is_one_way() {
            slot.generation |= ONE_WAY;
        }
        Some(MessageId::new(self.initiator, slot.generation << SLOT_BITS | u64::from(index)))
    }

    /// Returns an id for a one-way call that is not awaited.
    pub(crate) fn next_one_way_id(&self) -> MessageId {
        let generation = self.one_way_id_counter.fetch_add(1, Relaxed);
        MessageId::new(self.initiator, generation << SLOT_BITS | NO_SLOT)
    }

    /// Returns whether `id` was issued to a one-way call.
    pub(crate) fn is_one_way(id: MessageId) -> bool {
        u64::from(Self::slot_index(id)) == NO_SLOT || Self::generation(id) & ONE_WAY != 0
    }

    /// Removes a call's entry, after running `before_removal` on it under the entry's lock.
    #[inline]
    pub(crate) fn end<T>(&self, id: MessageId, before_removal: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut slot = self.lock_call_slot(id)?;
        let result = before_removal(&mut slot.entry);

        slot.previous_call_start = slot.entry.take_start_times();
        let leftovers = slot.entry.clear();
        slot.is_occupied = false;
        slot.generation = (slot.generation & !ONE_WAY) + 1;
        self.unlock_changed(slot);

        // Dropping these values may run user code, so no lock may be held.
        drop(leftovers);

        let shrunk_to = self.free_slots.lock().give_back(Self::slot_index(id));
        if let Some(kept_slots) = shrunk_to {
            self.pages.free_unused(kept_slots);
        }
        Some(result)
    }

    /// Marks a request as handed to a connection. Returns false if the call is no longer waiting for this
    /// node.
    #[inline(always)]
    pub(crate) fn mark_sent(&self, id: MessageId, ordinal: Ordinal, epoch: Epoch) -> bool {
        self.update_request_and_wake(
            id,
            ordinal,
            #[inline(always)]
            |entry, target| entry.mark_sent(target, epoch),
        )
    }

    /// Delivers a node's answer to its call. Returns whether that is a streaming call.
    #[inline(always)]
    pub(crate) fn deliver(
        &self,
        id: MessageId,
        ordinal: Ordinal,
        incoming: impl FnOnce() -> Incoming,
        now: Instant,
    ) -> Result<bool, LateAnswer> {
        let Some(mut slot) = self.lock_slot_of(id) else { return Err(LateAnswer::default()) };
        if slot.generation != Self::generation(id) || !slot.is_occupied {
            let is_previous = slot.generation & !ONE_WAY == (Self::generation(id) & !ONE_WAY) + 1;
            let started = slot.previous_call_start.as_ref().filter(|_| is_previous);
            return Err(LateAnswer { request_start: started.map(|started| started.of_request(ordinal)) });
        }

        let Some(target) = slot.entry.target_of(ordinal) else { return Err(LateAnswer::default()) };
        let update = slot.entry.deliver(target, incoming(), now);
        if !update.was_applied {
            return Err(LateAnswer::default());
        }

        let is_streaming = slot.entry.is_streaming();
        self.unlock_changed(slot);
        wake(update.caller_to_wake);
        Ok(is_streaming)
    }

    /// Delivers replies to a streaming call, and leaves those that it no longer waits for in `replies`.
    #[inline]
    pub(crate) fn deliver_streamed_replies(
        &self,
        id: MessageId,
        ordinal: Ordinal,
        replies: &mut impl Iterator<Item = Bytes>,
    ) {
        self.update_request_and_wake(id, ordinal, |entry, target| {
            entry.push_streamed_replies(target, replies)
        });
    }

    /// Returns whether the call is still waiting for an answer on the given channel.
    pub(crate) fn awaits_answer(&self, id: MessageId, ordinal: Ordinal) -> bool {
        self.with_entry(id, |entry| entry.awaits_answer_on(ordinal)).unwrap_or(false)
    }

    /// Fails a call's request on the channel `ordinal`. Returns false if that request is not queued or sent.
    pub(crate) fn fail(&self, id: MessageId, ordinal: Ordinal, fault: Fault) -> bool {
        self.update_request_and_wake(id, ordinal, |entry, target| entry.fail(target, fault))
    }

    /// Times out the current attempt on the given channel. Returns whether its request had been sent.
    pub(crate) fn time_out_attempt(&self, id: MessageId, ordinal: Ordinal) -> bool {
        self.update_request_and_wake(id, ordinal, Entry::time_out_attempt)
    }

    /// Fails the unanswered requests that `calls` sent on the given channel and stream.
    pub(crate) fn fail_sent(&self, calls: &SentCalls, ordinal: Ordinal, epoch: Epoch, fault: &Fault) {
        for &index in &calls.slots {
            let Some(mut slot) = self.lock_slot(index) else { continue };
            if let Some(target) = slot.entry.target_sent_on(ordinal, epoch) {
                let update = slot.entry.fail(target, fault.clone());
                drop(slot);
                wake(update.caller_to_wake);
            }
        }
    }

    /// Counts the unanswered calls on each channel, in a single scan of the table. Channels with no
    /// unanswered calls are omitted.
    pub(crate) fn unanswered_calls_by_channel(&self) -> OrderedMap<Ordinal, usize> {
        let mut counts = OrderedMap::default();
        for slot in self.occupied_slots() {
            for ordinal in slot.entry.channels_in_flight() {
                *counts.get_or_insert_with(ordinal, || 0) += 1;
            }
        }
        counts
    }

    /// Returns whether any in-flight call matches `predicate`. Calls past their deadline are ignored, even if
    /// their handles are still alive.
    pub(crate) fn any_unexpired_call(&self, predicate: &dyn Fn(&Entry) -> bool) -> bool {
        let now = Instant::now();
        self.occupied_slots().any(|slot| !slot.entry.is_past_deadline(now) && predicate(&slot.entry))
    }

    /// Returns the ids of the in-flight calls that match `predicate`.
    pub(crate) fn matching_calls(&self, predicate: &dyn Fn(&Entry) -> bool) -> Vec<MessageId> {
        let id_if_matching = |index| {
            let slot = self.lock_occupied_slot(index).filter(|slot| predicate(&slot.entry))?;
            Some(MessageId::new(self.initiator, slot.generation << SLOT_BITS | u64::from(index)))
        };

        let used = self.free_slots.lock().used_slots();
        used.into_iter().filter_map(id_if_matching).collect()
    }

    /// Waits until every call currently in flight has ended, passed its deadline, or stopped matching
    /// `is_awaited`.
    pub(crate) async fn wait_for_calls(&self, is_awaited: impl Fn(&Entry) -> bool) {
        let watch = |index| {
            let mut slot = self.lock_occupied_slot(index).filter(|slot| is_awaited(&slot.entry))?;
            slot.is_watched = true;
            let deadline = slot.entry.deadline();
            (!slot.entry.is_past_deadline(Instant::now()))
                .then(|| (self.watched_call_changed.notified(), deadline))
        };

        let used = self.free_slots.lock().used_slots();
        for index in used {
            while let Some((changed, deadline)) = watch(index) {
                match deadline {
                    Some(deadline) => _ = timeout_at(deadline, changed).await,
                    None => changed.await,
                }
            }
        }
    }

    /// Runs `select` on each in-flight call, and wakes every waker it returns.
    pub(crate) fn wake_selected_callers(&self, select: &dyn Fn(&mut Entry) -> Option<Waker>) {
        for mut slot in self.occupied_slots() {
            let waker = select(&mut slot.entry);
            drop(slot);
            wake(waker);
        }
    }

    /// Takes a call's next reply, or registers `waker` if none is ready.
    #[inline(always)]
    pub(crate) fn poll_reply(&self, id: MessageId, waker: &Waker) -> Poll<Option<RawReply>> {
        match self.lock_call_slot(id) {
            Some(mut slot) => slot.entry.poll_reply(waker),
            None => Poll::Ready(None),
        }
    }

    /// Runs `change` on a call's entry, under its lock. Returns `None` if the call has ended.
    pub(crate) fn with_entry<T>(&self, id: MessageId, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut slot = self.lock_call_slot(id)?;
        let result = change(&mut slot.entry);
        self.unlock_changed(slot);
        Some(result)
    }

    #[inline(always)]
    fn unlock_changed(&self, mut slot: MappedMutexGuard<'_, Slot>) {
        if slot.is_watched {
            slot.is_watched = false;
            drop(slot);
            self.watched_call_changed.notify_waiters();
        }
    }

    #[inline(always)]
    fn update_request_and_wake(
        &self,
        id: MessageId,
        ordinal: Ordinal,
        change: impl FnOnce(&mut Entry, Target) -> EntryUpdate,
    ) -> bool {
        let Some(mut slot) = self.lock_call_slot(id) else { return false };
        let Some(target) = slot.entry.target_of(ordinal) else { return false };
        let update = change(&mut slot.entry, target);

        self.unlock_changed(slot);
        wake(update.caller_to_wake);
        update.was_applied
    }

    fn slot_index(id: MessageId) -> u32 {
        (id.sequence() & u64::from(MAX_SLOTS)) as u32
    }

    #[inline(always)]
    fn generation(id: MessageId) -> u64 {
        id.sequence() >> SLOT_BITS
    }

    /// Locks a call's slot, or returns `None` if the call has ended.
    #[inline(always)]
    fn lock_call_slot(&self, id: MessageId) -> Option<MappedMutexGuard<'_, Slot>> {
        let slot = self.lock_slot_of(id)?;
        (slot.generation == Self::generation(id) && slot.is_occupied).then_some(slot)
    }

    /// Locks the slot that `id` refers to, even if its call has ended. Returns `None` if this table has no
    /// such slot.
    fn lock_slot_of(&self, id: MessageId) -> Option<MappedMutexGuard<'_, Slot>> {
        if id.initiator() == self.initiator { self.lock_slot(Self::slot_index(id)) } else { None }
    }

    #[inline(always)]
    fn lock_slot(&self, index: u32) -> Option<MappedMutexGuard<'_, Slot>> {
        let (segment, offset) = segment_and_offset(index);
        let Some(segment) = self.segments.get(segment) else { return self.pages.lock(index) };
        Some(map_to_whole(segment.get()?[offset].lock()))
    }

    /// Locks the slot of each in-flight call in turn.
    fn occupied_slots(&self) -> impl Iterator<Item = MappedMutexGuard<'_, Slot>> {
        let used = self.free_slots.lock().used_slots();
        used.into_iter().filter_map(|index| self.lock_occupied_slot(index))
    }

    fn lock_occupied_slot(&self, index: u32) -> Option<MappedMutexGuard<'_, Slot>> {
        self.lock_slot(index).filter(|slot| slot.is_occupied)
    }

    fn lock_or_allocate_slot(&self, index: u32) -> MappedMutexGuard<'_, Slot> {
        if index >= PERMANENT_SLOTS {
            return self.pages.lock_or_allocate(index);
        }

        let (segment, offset) = segment_and_offset(index);
        let slots = self.segments[segment].get_or_init(new_segment);
        map_to_whole(slots[offset].lock())
    }

    /// Marks all slots as used, so that tests can check how a full table rejects calls.
    #[cfg(test)]
    pub(crate) fn mark_all_slots_used(&self) {
        self.free_slots.lock().in_use = MAX_SLOTS as usize;
    }
}

impl Slot {
    /// Creates a vacant slot whose first generation follows `last_generation`. This ensures that no id is 0,
    /// and that a slot that is freed and allocated again never reissues an id.
    fn after(last_generation: u64) -> Self {
        Self {
            generation: last_generation + 1,
            is_occupied: false,
            is_watched: false,
            entry: Entry::vacant(),
            previous_call_start: None,
        }
    }
}

#[cold]
fn new_segment() -> Segment {
    Box::new(std::array::from_fn(|_| CachePadded(Mutex::new(Slot::after(0)))))
}

/// Returns a slot's segment and its offset within that segment.
fn segment_and_offset(index: u32) -> (usize, usize) {
    ((index / SEGMENT_SLOTS) as usize, (index % SEGMENT_SLOTS) as usize)
}

#[cfg(test)]
mod stream_tests;

#[cfg(test)]
mod tests;

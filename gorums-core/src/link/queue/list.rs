//! A queue's requests, in order. Short requests are copied into one contiguous buffer.
//!
//! A withdrawn request leaves a tombstone. Tombstones are removed in bulk, so the cost of a withdrawal does
//! not depend on the length of the queue.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::buffer::Buffer;
use super::request::{Body, Holder, Outgoing};
use crate::backlog::Work;
use crate::backlog::budget::Load;
use crate::id::MessageId;
use crate::link::ids::Place;

/// The size limit for the contiguous buffer. Beyond it, each request gets its own allocation, which is freed
/// as soon as the request is withdrawn.
const MAX_COPIED_BYTES: usize = 256 << 10;
/// The queue is not worth compacting until it has more than this many tombstones.
const MAX_TOMBSTONES: usize = 64;
/// The minimum interval between scans for expired requests.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct RequestList {
    /// The requests, including tombstones.
    pub(super) requests: VecDeque<Outgoing>,
    /// The encoded bytes of short requests, back to back in queue order.
    pub(super) copied_messages: Buffer,
    bytes: usize,
    /// The total [memory size](Outgoing::memory_size) of the detached requests, which no call is waiting on.
    /// These requests count against the queue's limit.
    detached_bytes: usize,
    /// The limit on `detached_bytes`.
    pub(super) limit: usize,
    /// Whether an expired request was kept in the queue as a *probe*. A lagging node is sent no new requests,
    /// so its recovery shows only when its driver dequeues the probe. Until then, the backlog counts as full.
    has_probe: bool,
    /// The total number of requests accepted so far, which determines the next request's place.
    accepted_count: u64,
    /// A lower bound for the deadlines of all queued requests, except the probe.
    pub(super) earliest_deadline: Option<Instant>,
    tombstone_count: usize,
    first_tombstone: Option<Place>,
    /// Where to start searching for a [droppable](Outgoing::is_droppable) one-way message. There are none
    /// before this place.
    droppable_search_start: Option<Place>,
    last_expiry_scan: Option<Instant>,
}

impl RequestList {
    pub(super) fn len(&self) -> usize {
        self.requests.len() - self.tombstone_count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Frees spare memory.
    pub(super) fn trim(&mut self) {
        self.requests.shrink_to(2 * self.requests.len());
        self.copied_messages.trim();
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn detached_bytes(&self) -> usize {
        self.detached_bytes
    }

    /// Returns whether a request of `memory_size` bytes can be detached without exceeding the limit. If no
    /// other request is detached, any size fits.
    pub(super) fn has_room_to_detach(&self, memory_size: usize) -> bool {
        self.detached_bytes == 0 || self.detached_bytes + memory_size <= self.limit
    }

    /// Returns the place that the next new request will get.
    #[inline(always)]
    pub(super) fn next_place(&self) -> Place {
        Place::after(self.accepted_count)
    }

    /// Appends a copy of the request. Unless it is local, the original can still be offered to another queue.
    #[inline(always)]
    pub(super) fn append(&mut self, request: &mut Outgoing) {
        if request.place.is_none() {
            request.place = Some(self.next_place());
            self.accepted_count += 1;
        }

        self.bytes += request.len();
        if request.holder == Holder::Queue {
            self.detached_bytes += request.memory_size();
        }
        if let Some(deadline) = request.deadline
            && self.earliest_deadline.is_none_or(|earliest_deadline| deadline < earliest_deadline)
        {
            self.earliest_deadline = Some(deadline);
        }

        let body = match &mut request.body {
            Body::Short(message) if self.copied_messages.bytes.len() < MAX_COPIED_BYTES => {
                self.copied_messages.reserve_for_append().extend_from_slice(message);
                Body::Copied(message.len())
            }
            Body::Short(message) => Body::Shared(Bytes::copy_from_slice(message)),
            Body::Shared(message) => Body::Shared(message.clone()),
            body => mem::replace(body, Body::Copied(0)),
        };
        self.requests.push_back(Outgoing { body, ..*request });
    }

    /// Returns a request's index, if it is queued. If `place` is `None`, the whole queue is searched.
    pub(super) fn find(&self, id: MessageId, place: Option<Place>) -> Option<usize> {
        let is_match = |request: &Outgoing| request.id == id && request.holder != Holder::Nobody;
        if place.is_none() {
            return self.requests.iter().rposition(is_match);
        }

        let index = self.first_index_at_or_after(place);
        self.requests.get(index).is_some_and(is_match).then_some(index)
    }

    /// Returns the index of the first request at or after `place`.
    ///
    /// The search range is limited to the number of requests accepted since `place`, so recent places are
    /// found quickly.
    #[inline]
    fn first_index_at_or_after(&self, place: Option<Place>) -> usize {
        let accepted_since =
            self.accepted_count.saturating_sub(place.map_or(0, Place::requests_before)) as usize;
        let mut low = self.requests.len().saturating_sub(accepted_since);
        let mut high = self.requests.len();

        while low < high {
            let middle = usize::midpoint(low, high);
            if self.requests[middle].place < place {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(super) fn has_probe(&self) -> bool {
        self.has_probe
    }

    /// Replaces the request at `index` with a tombstone, and returns the request.
    pub(super) fn withdraw_at(&mut self, index: usize) -> Outgoing {
        let request = &mut self.requests[index];
        let copied = Body::Copied(request.copied_len());
        let withdrawn = Outgoing { body: mem::replace(&mut request.body, copied), ..*request };
        request.holder = Holder::Nobody;

        if self.tombstone_count == 0 || request.place < self.first_tombstone {
            self.first_tombstone = request.place;
        }
        self.tombstone_count += 1;
        self.subtract_from_totals(&withdrawn);

        // Compact once tombstones make up more than half of the requests that would have to be moved.
        if self.tombstone_count > MAX_TOMBSTONES
            && 2 * self.tombstone_count
                > self.requests.len() - self.first_index_at_or_after(self.first_tombstone)
        {
            self.remove_tombstones();
        }
        withdrawn
    }

    /// Subtracts a request from the queue's byte counts.
    fn subtract_from_totals(&mut self, request: &Outgoing) {
        self.bytes -= request.len();
        if request.holder == Holder::Queue {
            self.detached_bytes -= request.memory_size();
        }
    }

    fn remove_tombstones(&mut self) {
        self.remove_matching(self.first_index_at_or_after(self.first_tombstone), &|_| false);
    }

    /// Removes and returns the requests that match `predicate`, starting at index `start`. Tombstones in that
    /// range are removed too.
    pub(super) fn remove_matching(
        &mut self,
        start: usize,
        predicate: &dyn Fn(&Outgoing) -> bool,
    ) -> Vec<Outgoing> {
        let tail = self.requests.split_off(start);
        let mut copied = self.copied_messages.take_tail(tail.iter().map(Outgoing::copied_len).sum());

        let mut taken = Vec::new();
        for request in tail {
            let bytes = copied.split_to(request.copied_len());
            if request.holder == Holder::Nobody {
                self.tombstone_count -= 1;
            } else if predicate(&request) {
                self.subtract_from_totals(&request);
                taken.push(request);
            } else {
                self.copied_messages.bytes.unsplit(bytes);
                self.requests.push_back(request);
            }
        }
        taken
    }

    /// Returns whether any queued request may be past its deadline.
    pub(super) fn may_have_expired_requests(&self, now: Instant) -> bool {
        self.has_probe || self.earliest_deadline.is_some_and(|earliest_deadline| now >= earliest_deadline)
    }

    /// Removes and returns the expired requests, unless the queue was scanned very recently. If `keeps_probe`
    /// is set, one expired request stays in the queue as a probe.
    pub(super) fn expire_requests(&mut self, now: Instant, keeps_probe: bool) -> Vec<Outgoing> {
        let was_just_scanned =
            self.last_expiry_scan.is_some_and(|last_scan| now < last_scan + EXPIRY_INTERVAL);
        if (was_just_scanned && !self.has_probe) || !self.may_have_expired_requests(now) {
            return Vec::new();
        }

        let is_probe = |request: &&Outgoing| {
            keeps_probe && request.holder == Holder::Queue && request.is_past_deadline(now)
        };
        let probe = self.requests.iter().find(is_probe).and_then(|request| request.place);
        let expired =
            self.remove_matching(0, &|request| request.is_past_deadline(now) && request.place != probe);

        self.earliest_deadline = self.earliest_deadline_after(Some(now));
        self.last_expiry_scan = Some(now);
        self.has_probe = probe.is_some();
        expired
    }

    /// Returns the earliest deadline after `time`, or the earliest overall if `time` is `None`.
    fn earliest_deadline_after(&self, time: Option<Instant>) -> Option<Instant> {
        let mut earliest = None;
        for request in &self.requests {
            if request.deadline > time && (earliest.is_none() || request.deadline < earliest) {
                earliest = request.deadline;
            }
        }
        earliest
    }

    /// Drops one-way messages, oldest first, until a request of `memory_size` bytes fits or none are left.
    pub(super) fn drop_oldest_one_way(&mut self, memory_size: usize) -> Vec<Outgoing> {
        let mut dropped = Vec::new();
        while !self.has_room_to_detach(memory_size) {
            let from = self.first_index_at_or_after(self.droppable_search_start);
            let Some(index) = self.requests.range(from..).position(Outgoing::is_droppable) else {
                self.droppable_search_start = Some(self.next_place());
                break;
            };
            self.droppable_search_start = self.requests[from + index].place;
            dropped.push(self.withdraw_at(from + index));
        }
        dropped
    }

    /// Moves up to `max_bytes` bytes of requests from the front into `taken`, but at least one request if
    /// `taken` is empty. Returns their part of the contiguous buffer.
    #[inline]
    pub(super) fn take(&mut self, max_bytes: usize, taken: &mut VecDeque<Outgoing>) -> BytesMut {
        if self.tombstone_count > 0 {
            self.remove_tombstones();
        }

        // Fast path: the whole queue fits in the batch.
        if self.bytes <= max_bytes && taken.is_empty() {
            mem::swap(&mut self.requests, taken);
            self.bytes = 0;
            self.detached_bytes = 0;
            self.earliest_deadline = None;
            self.has_probe = false;
            return self.copied_messages.take();
        }

        if mem::take(&mut self.has_probe) {
            self.earliest_deadline = self.earliest_deadline_after(None);
        }

        let mut bytes = 0;
        let mut copied = 0;
        while self.requests.front().is_some_and(|next| taken.is_empty() || bytes + next.len() <= max_bytes)
            && let Some(request) = self.requests.pop_front()
        {
            bytes += request.len();
            copied += request.copied_len();
            if request.holder == Holder::Queue {
                self.detached_bytes -= request.memory_size();
            }
            taken.push_back(request);
        }

        self.bytes -= bytes;
        debug_assert!(!self.requests.is_empty() || (self.bytes, self.detached_bytes) == (0, 0));
        self.copied_messages.bytes.split_to(copied)
    }

    /// Moves previously sent requests back to the front of the queue, in their original order. Returns how
    /// many there were.
    pub(super) fn requeue(&mut self, requests: impl Iterator<Item = Outgoing>) -> usize {
        let mut waiting = mem::take(&mut self.requests);
        let copied = self.copied_messages.take();

        for mut request in requests {
            request.sent_before = true;
            if request.holder == Holder::BlockedCall {
                // The request's call is no longer blocked: it was released when the request was first sent.
                request.holder = Holder::Call;
            }
            self.append(&mut request);
        }
        let requeued = self.requests.len();

        self.requests.append(&mut waiting);
        self.copied_messages.bytes.unsplit(copied);
        requeued
    }
}

impl Work for RequestList {
    type Key = Option<Place>;
    const NAME: &'static str = "requests";

    #[inline]
    fn load(&self) -> Load {
        let backlog =
            if self.has_probe && self.detached_bytes > 0 { self.limit } else { self.detached_bytes };
        Load { backlog, backlog_limit: self.limit, ..Load::default() }
    }

    #[inline]
    fn try_detach(&mut self, place: Option<Place>) -> bool {
        let index = self.first_index_at_or_after(place);
        let is_blocked =
            |request: &&Outgoing| request.place == place && request.holder == Holder::BlockedCall;
        let Some(size) = self.requests.get(index).filter(is_blocked).map(Outgoing::memory_size) else {
            return true;
        };
        if !self.has_room_to_detach(size) {
            return false;
        }

        let request = &mut self.requests[index];
        request.holder = Holder::Queue;
        self.detached_bytes += size;
        if request.is_droppable() {
            self.droppable_search_start = self.droppable_search_start.min(place);
        }
        true
    }

    #[inline]
    fn request_count(&self) -> usize {
        self.len()
    }

    fn next_expiry(&self) -> Option<Instant> {
        self.earliest_deadline
    }
}

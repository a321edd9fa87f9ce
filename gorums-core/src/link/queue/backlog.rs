//! The requests that wait: in order, and most of them copied one behind the other.
//!
//! A request that is withdrawn keeps its place until there are as many of them as others behind the first one. So what a
//! request costs does not depend on how many wait.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::buffer::Buffer;
use super::request::{Body, Holder, Outgoing};
use crate::id::MessageId;

/// While so many bytes wait one behind the other, further requests wait each on its own: the memory of one that is withdrawn
/// is free at once.
const COPIED: usize = 256 << 10;
/// With fewer withdrawn requests than this, it is not worth while to tidy up.
const FEW: usize = 64;
/// All requests are searched for expired ones at most this often.
const SEARCHES: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct Backlog {
    requests: VecDeque<Outgoing>,
    /// The requests that were copied, one behind the other.
    copied: Buffer,
    bytes: usize,
    /// The [weight](Outgoing::weight) of the requests that the queue holds.
    held: usize,
    /// How many requests were taken in so far.
    taken: u64,
    /// No request that waits expires before this.
    pub(super) earliest: Option<Instant>,
    /// Requests that were withdrawn and still have their place, and the first such place.
    withdrawn: usize,
    first_withdrawn: u64,
    /// No request before this place is [droppable](Outgoing::is_droppable).
    first_droppable: u64,
    searched: Option<Instant>,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.requests.len() - self.withdrawn
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The weight of the requests that the queue holds.
    pub(super) fn held(&self) -> usize {
        self.held
    }

    #[cfg(test)]
    pub(super) fn requests(&self) -> impl Iterator<Item = &Outgoing> {
        self.requests.iter().filter(|request| request.holder != Holder::Nobody)
    }

    /// The requests, with those that were withdrawn and still have their place.
    #[cfg(test)]
    pub(super) fn places(&self) -> &VecDeque<Outgoing> {
        &self.requests
    }

    #[cfg(test)]
    pub(super) fn copied_len(&self) -> usize {
        self.copied.bytes.len()
    }

    /// Whether the queue can hold one more request of this weight: always, if it holds none.
    pub(super) fn can_hold(&self, weight: usize, limit: usize) -> bool {
        self.held == 0 || self.held + weight <= limit
    }

    /// Takes a request in, behind all others. What is left of it can be offered to another queue, unless it is local.
    #[inline(always)]
    pub(super) fn append(&mut self, request: &mut Outgoing) {
        if request.place == 0 {
            self.taken += 1;
            request.place = self.taken;
        }
        self.bytes += request.len();
        if request.holder == Holder::Queue {
            self.held += request.weight();
        }
        if let Some(deadline) = request.deadline
            && self.earliest.is_none_or(|earliest| deadline < earliest)
        {
            self.earliest = Some(deadline);
        }
        let body = match &mut request.body {
            Body::Short(message) if self.copied.bytes.len() < COPIED => {
                self.copied.tail().extend_from_slice(message);
                Body::Copied(message.len())
            }
            Body::Short(message) => Body::Shared(Bytes::copy_from_slice(message)),
            body => body.share(),
        };
        self.requests.push_back(Outgoing { body, ..*request });
    }

    /// Where a request is that got this place; 0 if that is not known. `None` if it does not wait here.
    pub(super) fn find(&self, id: MessageId, place: u64) -> Option<usize> {
        let is_it = |request: &Outgoing| request.id == id && request.holder != Holder::Nobody;
        if place == 0 {
            return self.requests.iter().rposition(is_it);
        }
        let index = self.index_of(place);
        self.requests.get(index).is_some_and(is_it).then_some(index)
    }

    /// The index of the first request that has this place or a later one. Places rise, as what is sent again keeps its own.
    ///
    /// Behind it there are at most as many requests as were taken in since, so that the search is short for those that
    /// came lately, however many wait.
    #[inline]
    fn index_of(&self, place: u64) -> usize {
        let since = (self.taken + 1).saturating_sub(place) as usize;
        let (mut low, mut high) = (self.requests.len().saturating_sub(since), self.requests.len());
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

    /// The request at this index.
    pub(super) fn request(&mut self, index: usize) -> &mut Outgoing {
        &mut self.requests[index]
    }

    /// The queue holds the request at this index from now on.
    pub(super) fn hold(&mut self, index: usize) {
        let request = &mut self.requests[index];
        if mem::replace(&mut request.holder, Holder::Queue) != Holder::Queue {
            self.held += request.weight();
            if request.is_droppable() {
                self.first_droppable = self.first_droppable.min(request.place);
            }
        }
    }

    /// Takes the request at this index back.
    pub(super) fn withdraw_at(&mut self, index: usize) -> Outgoing {
        let request = &mut self.requests[index];
        let copied = Body::Copied(request.copied_len());
        let withdrawn = Outgoing { body: mem::replace(&mut request.body, copied), ..*request };
        request.holder = Holder::Nobody;
        if self.withdrawn == 0 || request.place < self.first_withdrawn {
            self.first_withdrawn = request.place;
        }
        self.withdrawn += 1;
        self.leaves(&withdrawn);
        if self.withdrawn > FEW
            && 2 * self.withdrawn > self.requests.len() - self.index_of(self.first_withdrawn)
        {
            self.tidy_up();
        }
        withdrawn
    }

    /// A request no longer waits.
    fn leaves(&mut self, request: &Outgoing) {
        self.bytes -= request.len();
        if request.holder == Holder::Queue {
            self.held -= request.weight();
        }
    }

    /// Gives the places of withdrawn requests up.
    fn tidy_up(&mut self) {
        self.take_out_from(self.index_of(self.first_withdrawn), |_| false);
    }

    /// Takes out some requests, wherever they are.
    pub(super) fn take_out(&mut self, which: impl Fn(&Outgoing) -> bool) -> Vec<Outgoing> {
        self.take_out_from(0, which)
    }

    /// Takes out some requests from this index on, and gives the places of withdrawn ones up.
    fn take_out_from(&mut self, index: usize, which: impl Fn(&Outgoing) -> bool) -> Vec<Outgoing> {
        let behind = self.requests.split_off(index);
        let mut copied = self.copied.take_back(behind.iter().map(Outgoing::copied_len).sum());
        let mut taken = Vec::new();
        for request in behind {
            let bytes = copied.split_to(request.copied_len());
            if request.holder == Holder::Nobody {
                self.withdrawn -= 1;
            } else if which(&request) {
                self.leaves(&request);
                taken.push(request);
            } else {
                self.copied.bytes.unsplit(bytes);
                self.requests.push_back(request);
            }
        }
        taken
    }

    /// Whether a request may wait whose deadline has passed.
    pub(super) fn may_be_late(&self, now: Instant) -> bool {
        self.earliest.is_some_and(|earliest| now >= earliest)
    }

    /// Takes out the requests whose deadlines have passed, unless that was done a moment ago.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Outgoing> {
        let was_searched = self.searched.is_some_and(|searched| now < searched + SEARCHES);
        if was_searched || !self.may_be_late(now) {
            return Vec::new();
        }
        let expired = self.take_out(|request| request.is_late(now));
        self.earliest = self.requests.iter().filter_map(|request| request.deadline).min();
        self.searched = Some(now);
        expired
    }

    /// Drops one-way messages, oldest first, until the queue can hold a request of this weight or there are no more.
    pub(super) fn drop_oldest(&mut self, weight: usize, limit: usize) -> Vec<Outgoing> {
        let mut dropped = Vec::new();
        while !self.can_hold(weight, limit) {
            let from = self.index_of(self.first_droppable);
            let Some(index) = self.requests.range(from..).position(Outgoing::is_droppable) else {
                self.first_droppable = self.taken + 1;
                break;
            };
            self.first_droppable = self.requests[from + index].place;
            dropped.push(self.withdraw_at(from + index));
        }
        dropped
    }

    /// Takes the requests at the front that are at most `room` long in all; the first even if it is longer, if none
    /// was taken before. Gives the bytes of those that were copied.
    #[inline]
    pub(super) fn take(&mut self, room: usize, taken: &mut VecDeque<Outgoing>) -> BytesMut {
        if self.withdrawn > 0 {
            self.tidy_up();
        }
        if self.bytes <= room && taken.is_empty() {
            mem::swap(&mut self.requests, taken);
            (self.bytes, self.held, self.earliest) = (0, 0, None);
            return self.copied.take();
        }
        let (mut bytes, mut copied) = (0, 0);
        while let Some(request) = self.requests.front()
            && (taken.is_empty() || bytes + request.len() <= room)
        {
            bytes += request.len();
            copied += request.copied_len();
            self.held -= if request.holder == Holder::Queue { request.weight() } else { 0 };
            taken.extend(self.requests.pop_front());
        }
        self.bytes -= bytes;
        self.copied.bytes.split_to(copied)
    }

    /// Takes the request at the front.
    #[cfg(test)]
    pub(super) fn pop(&mut self) -> Option<Outgoing> {
        let mut taken = VecDeque::new();
        let copied = self.take(0, &mut taken);
        let mut request = taken.pop_front()?;
        if let Body::Copied(_) = request.body {
            request.body = Body::Short(copied);
        }
        Some(request)
    }

    /// Puts requests that were sent in front of all others, in their order. Gives how many there are.
    pub(super) fn requeue(&mut self, requests: impl Iterator<Item = Outgoing>) -> usize {
        let (waiting, copied) = (mem::take(&mut self.requests), self.copied.take());
        for mut request in requests {
            request.sent_before = true;
            if request.holder == Holder::Leaving {
                // Its call was told that it goes.
                request.holder = Holder::Call;
            }
            self.append(&mut request);
        }
        let requeued = self.requests.len();
        self.requests.extend(waiting);
        self.copied.bytes.unsplit(copied);
        requeued
    }
}

//! The queue of requests that wait to be written to one node: bounded, in order, and counted.
//!
//! Pure: no lock, no clock, no I/O. [`Channel`](super::channel::Channel) keeps it behind a lock.

mod backlog;
mod buffer;
mod lag;
mod leaving;
mod request;

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;

use self::backlog::Backlog;
pub(crate) use self::buffer::Buffer;
pub(crate) use self::lag::CHECK;
use self::lag::Lag;
use self::leaving::Leaver;
pub(crate) use self::leaving::{Leave, Left, wake_all};
#[cfg(test)]
pub(crate) use self::request::LARGE;
pub(crate) use self::request::{Awaits, Body, Holder, LocalRequest, Outgoing, SHORT};
pub use self::request::{Overflow, QueueCounts};
use crate::error::{NodeErrorKind, Source};
use crate::id::MessageId;

/// The default limit of the queue, in bytes: how much memory waiting requests may take if no call holds them.
pub(crate) const DEFAULT_LIMIT: usize = 16 << 20;
/// Requests that were sent ahead, to be awaited later, may take this many times the limit.
const SENT_AHEAD: usize = 16;

#[derive(Debug, Default)]
enum Admission {
    #[default]
    Open,
    /// The node has been down for a while: requests that do not want to wait fail at once.
    Down(Option<Source>),
    /// With the cause, unless the user has closed it.
    Closed(Option<Source>),
}

/// What became of a request that was offered.
#[derive(Debug)]
pub(crate) enum Push {
    /// It waits; wake the driver.
    Queued(Option<Waker>),
    /// It was dropped by its policy, or others that are given here were dropped in its place.
    Dropped(Vec<Outgoing>, Option<Waker>),
    /// It was not taken.
    Refused(NodeErrorKind, Option<Source>),
}

/// The fields that each request changes are next to one another: threads pass the queue to one another all the time, and
/// each cache line costs them a tenth of a microsecond.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Queue {
    requests: Backlog,
    driver: Option<Waker>,
    /// When the queue was last empty, unless requests were put back since.
    filled_at: Option<Instant>,
    /// The driver waits until the peer accepts more data. Another waker tells it, so further requests need not wake it.
    waits_for_room: bool,
    admission: Admission,
    /// The [weight](Outgoing::weight) of the requests that it holds at the most: now, and usually.
    limit: usize,
    usual_limit: usize,
    counts: QueueCounts,
    lag: Lag,
    /// How many requests had been sent when the node began to lag.
    sent_before_lag: u64,
    lags_so_far: u32,
    missed: u64,
    /// In the order in which they came.
    leavers: VecDeque<Leaver>,
    /// How many of them no longer wait.
    gone_leavers: usize,
    /// Requests of leavers that will not be sent. Each stays here until its leaver has been told.
    lost: Vec<(MessageId, u64)>,
    /// The driver has taken requests, and may not have marked them as sent yet.
    is_sending: bool,
    /// What was withdrawn since then.
    withdrawn: Vec<MessageId>,
}

impl Queue {
    /// A queue that holds requests of so much [weight](Outgoing::weight) for which no call answers.
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, usual_limit: limit, ..Self::default() }
    }

    pub(crate) fn counts(&self) -> QueueCounts {
        let queued = self.requests.len() as u64;
        QueueCounts { queued, queued_bytes: self.bytes() as u64, ..self.counts }
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.counts.dropped
    }

    /// How many requests were dropped or expired without being withdrawn by a caller.
    pub(crate) fn missed(&self) -> u64 {
        self.missed
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.admission, Admission::Closed(_))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether there is room for a request. Always true if its call holds it.
    #[inline]
    fn fits(&self, request: &Outgoing) -> bool {
        if request.overflow == Overflow::Wait {
            return true;
        }
        if matches!(request.awaits, Awaits::Reply | Awaits::Replies) {
            let waits = self.bytes();
            return waits == 0 || waits + request.len() <= self.usual_limit.saturating_mul(SENT_AHEAD);
        }
        self.requests.can_hold(request.weight(), self.usual_limit)
    }

    #[inline(always)]
    fn append(&mut self, request: &mut Outgoing) -> Option<Waker> {
        let is_held =
            request.overflow == Overflow::Wait || matches!(request.awaits, Awaits::Reply | Awaits::Replies);
        request.holder = if is_held { Holder::Call } else { Holder::Queue };
        self.requests.append(request);
        if self.waits_for_room { None } else { self.driver.take() }
    }

    /// Takes a request in, or applies its policy when there is no room. Requests whose deadline has passed by
    /// `now` make room. What is left of a request that was taken can be offered to another queue, unless it is local.
    #[inline(always)]
    pub(crate) fn push(&mut self, request: &mut Outgoing, now: Instant) -> Push {
        self.counts.offered += 1;
        request.place = 0;
        let refusal = match &self.admission {
            Admission::Open => None,
            Admission::Down(_) if request.wait_for_ready => None,
            Admission::Down(source) => Some((NodeErrorKind::Unavailable, source.clone())),
            Admission::Closed(cause) => Some((NodeErrorKind::Closed, cause.clone())),
        };
        if let Some((kind, source)) = refusal {
            self.counts.failed += 1;
            return Push::Refused(kind, source);
        }
        if self.requests.is_empty() {
            self.filled_at = Some(now);
        }
        if !self.fits(request) {
            self.expire(now);
        }
        if self.fits(request) {
            return Push::Queued(self.append(request));
        }
        match request.overflow {
            Overflow::DropNewest => self.dropped_for(vec![request.without_body()], None),
            Overflow::DropOldest => self.replace_oldest(request),
            Overflow::Fail | Overflow::Wait => {
                self.counts.failed += 1;
                Push::Refused(NodeErrorKind::QueueFull, None)
            }
        }
    }

    fn replace_oldest(&mut self, request: &mut Outgoing) -> Push {
        let mut dropped = self.requests.drop_oldest(request.weight(), self.usual_limit);
        let mut waker = None;
        if self.fits(request) {
            waker = self.append(request);
        } else {
            dropped.push(request.without_body());
        }
        self.dropped_for(dropped, waker)
    }

    fn dropped_for(&mut self, dropped: Vec<Outgoing>, waker: Option<Waker>) -> Push {
        self.counts.dropped += dropped.len() as u64;
        self.missed += dropped.len() as u64;
        Push::Dropped(dropped, waker)
    }

    /// Requests that waited are not going to be sent.
    fn failed(&mut self, requests: &[Outgoing]) {
        self.counts.failed += requests.len() as u64;
        // Their calls will ask what became of them.
        let will_ask = |request: &&Outgoing| match request.holder {
            Holder::Leaving => true,
            Holder::Call => !request.is_awaited(),
            Holder::Queue | Holder::Nobody => false,
        };
        self.lost.extend(requests.iter().filter(will_ask).map(|request| (request.id, request.place)));
    }

    /// Requests are not going to be sent, as their deadlines have passed. Their callers know by themselves.
    fn expired(&mut self, requests: &[Outgoing]) {
        self.failed(requests);
        let is_missed = |request: &&Outgoing| request.holder == Holder::Queue && !request.sent_before;
        self.missed += requests.iter().filter(is_missed).count() as u64;
    }

    /// Whether a request of a leaver is not going to be sent. To be asked once.
    fn is_lost(&mut self, id: MessageId, place: u64) -> bool {
        let lost = self.lost.iter().position(|lost| *lost == (id, place));
        lost.is_some_and(|index| {
            self.lost.swap_remove(index);
            true
        })
    }

    /// Removes the requests whose deadlines have passed.
    pub(crate) fn expire(&mut self, now: Instant) {
        let expired = self.requests.expire(now);
        self.expired(&expired);
        self.lag.shrank(0, self.requests.held(), self.limit);
    }

    /// The size of the requests that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.requests.bytes()
    }

    /// Whether a request may have waited for over a hundredth of its time, so that the timeout in its message is too long.
    pub(crate) fn has_stale_timeouts(&self, now: Instant) -> bool {
        // Far less than timers can tell apart.
        if self.filled_at.is_some_and(|since| now <= since + Duration::from_micros(100)) {
            return false;
        }
        let is_stale =
            |deadline: Instant| self.filled_at.is_none_or(|since| now - since > (deadline - now) / 100);
        self.requests.earliest.is_some_and(is_stale)
    }

    /// Takes requests that together have at most `room` bytes, or the first one alone if it is longer. Those whose
    /// deadlines have passed by `now` have [nobody](Holder::Nobody) as their holder, and are not to be sent.
    /// Returns the bytes of the copied requests. Call [`admit`](Self::admit) afterwards.
    pub(crate) fn take(
        &mut self,
        room: usize,
        taken: &mut VecDeque<Outgoing>,
        now: impl Fn() -> Instant,
    ) -> BytesMut {
        // What it had taken before was marked as sent.
        self.withdrawn.clear();
        let (held, now) = (self.requests.held(), (!self.requests.is_empty()).then(now));
        let late = now.filter(|now| self.requests.may_be_late(*now));
        let copied = self.requests.take(room, taken);
        if held > 0 {
            let still_held = self.requests.held();
            self.lag.shrank(held - still_held, still_held, self.limit);
        }
        self.counts.sent += taken.len() as u64;
        self.is_sending = true;
        if let Some(now) = late {
            for request in taken.iter_mut().filter(|request| request.is_late(now)) {
                self.counts.sent -= 1;
                self.expired(std::slice::from_ref(request));
                request.holder = Holder::Nobody;
            }
        }
        copied
    }

    /// Takes the request at the front.
    #[cfg(test)]
    pub(crate) fn pop(&mut self) -> Option<Outgoing> {
        let request = self.requests.pop()?;
        self.counts.sent += 1;
        self.is_sending = true;
        Some(request)
    }

    /// Whether a request that was taken has been withdrawn since. Then it counts as one that was not sent.
    pub(crate) fn leaves_out(&mut self, id: MessageId) -> bool {
        let is_withdrawn = self.withdrawn.contains(&id);
        if is_withdrawn {
            self.counts.sent -= 1;
            self.counts.failed += 1;
        }
        is_withdrawn
    }

    /// All that the driver has taken was sent, or will be sent again.
    fn has_sent(&mut self) {
        self.is_sending = false;
        self.withdrawn.clear();
    }

    /// Puts requests that were sent back in front of all others, in their order.
    pub(crate) fn requeue(&mut self, requests: impl Iterator<Item = Outgoing>) {
        self.has_sent();
        self.filled_at = None;
        self.counts.sent -= self.requests.requeue(requests) as u64;
    }

    /// Withdraws a request that was not sent yet. `place` is its place in the queue, or 0 if unknown. False if the
    /// request does not wait here.
    pub(crate) fn withdraw(&mut self, id: MessageId, place: u64) -> bool {
        let Some(index) = self.requests.find(id, place) else {
            let is_lost = self.is_lost(id, place);
            if self.is_sending && !is_lost {
                self.withdrawn.push(id);
            }
            return is_lost;
        };
        let withdrawn = self.requests.withdraw_at(index);
        self.counts.failed += 1;
        if withdrawn.holder == Holder::Leaving {
            self.forget_leaver();
        }
        true
    }

    /// Takes out some requests, wherever they are: they have failed.
    fn fail(&mut self, which: impl Fn(&Outgoing) -> bool) -> Vec<Outgoing> {
        let failed = self.requests.take_out(which);
        self.failed(&failed);
        failed
    }

    /// Refuses requests that do not want to wait, from now on. Returns the waiting ones of this kind.
    pub(crate) fn go_down(&mut self, source: Option<Source>) -> Vec<Outgoing> {
        if !self.is_closed() {
            self.admission = Admission::Down(source);
        }
        self.lag.end();
        self.fail(|request| !request.wait_for_ready)
    }

    pub(crate) fn closed_because(&self) -> Option<Source> {
        if let Admission::Closed(cause) = &self.admission { cause.clone() } else { None }
    }

    /// There is a new connection, or soon will be.
    pub(crate) fn go_up(&mut self) {
        self.lag.end();
        self.limit = self.usual_limit;
        if matches!(self.admission, Admission::Down(_)) {
            self.admission = Admission::Open;
        }
    }

    /// Takes no more requests. What waits may still be written.
    pub(crate) fn close(&mut self, cause: Option<Source>) -> Option<Waker> {
        if !self.is_closed() {
            self.admission = Admission::Closed(cause);
        }
        self.driver.take()
    }

    /// Takes out everything that waits: it is not going to be sent.
    pub(crate) fn clear(&mut self) -> Vec<Outgoing> {
        self.has_sent();
        self.fail(|_| true)
    }

    /// The driver is at work and looks at the queue before it waits again: it need not be woken.
    pub(crate) fn unpark(&mut self) {
        self.driver = None;
        self.waits_for_room = false;
    }

    /// The driver waits until the peer takes more, and else to be woken for other things than requests.
    pub(crate) fn park_for_room(&mut self, waker: &Waker) {
        self.park(waker);
        self.waits_for_room = true;
    }

    /// The driver has nothing to do and waits to be woken.
    pub(crate) fn park(&mut self, waker: &Waker) {
        self.has_sent();
        self.waits_for_room = false;
        if !self.driver.as_ref().is_some_and(|kept| kept.will_wake(waker)) {
            self.driver = Some(waker.clone());
        }
    }

    pub(crate) fn wake(&mut self) -> Option<Waker> {
        self.driver.take()
    }
}

#[cfg(test)]
mod tests;

//! The shared state of one in-flight call: a [record](Record) for each node, and the replies that the caller
//! has not taken yet.
//!
//! This module uses no locks, clock or I/O. The table in [`pending`](crate::link::calls::pending) keeps the
//! entries behind locks.

mod record;
mod staged;
mod streamed;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::task::{Poll, Waker};

use tokio::time::Instant;

use self::record::AmbiguityCause;
pub(crate) use self::record::{Progress, Record, Records};
pub(crate) use self::staged::StartTimes;
pub use self::streamed::MailboxOverflow;
use crate::codec::payload::Payload;
use crate::error::{ErrorClass, Fault, NodeErrorKind};
use crate::link::endpoint::Endpoint;
use crate::link::endpoint::roster::{Roster, TargetChannel};
use crate::link::ids::{Epoch, Ordinal, Target};
use crate::quorum::tally::{Outcome, Tally};
use crate::util::task::register_waker;

/// A vacant entry keeps its reply buffer for the next call, unless the capacity exceeds this limit.
const MAX_KEPT_REPLY_CAPACITY: usize = 16;

/// A reply or failure that has not been decoded yet.
#[derive(Debug)]
pub(crate) struct RawReply {
    pub(crate) target: Target,
    pub(crate) result: Result<Payload, Fault>,
}

/// The arrival time and error class of a call's most recent answer. Admission control measures the call by these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastAnswer {
    pub(crate) arrived_at: Instant,
    /// The class of the error, if the answer was one.
    pub(crate) error: Option<ErrorClass>,
}

/// What the caller waits for.
#[derive(Debug)]
pub(crate) enum Mode {
    /// One reply from each target. The caller is woken for every reply.
    Each,
    /// One reply from each target; the caller is woken once, when the tally is decided.
    Counted(Tally),
    /// No replies: a request ends when it is handed to the transport. The caller is woken once a quorum of
    /// requests has been handed over, or all of them have ended. The call does not fail early, because that
    /// would withdraw the message from the other nodes.
    Handover(Tally),
    /// Any number of replies from each target. `mailbox` limits the unread replies; without it, flow control
    /// pauses the nodes until the caller reads.
    Streaming { mailbox: Option<(usize, MailboxOverflow)> },
}

/// A node's answer to a request.
#[derive(Debug)]
pub(crate) enum Incoming {
    Reply(Payload),
    /// A streamed reply from a local handler, along with the length it would have if encoded.
    Update(Payload, usize),
    Failure(Fault),
    /// The node has ended its stream of replies without an error.
    End,
}

/// The result of a change to an entry.
#[derive(Debug, Default)]
pub(crate) struct EntryUpdate {
    /// False if the change was ignored because it arrived too late.
    pub(crate) was_applied: bool,
    /// The caller's waker, which must be called only after all locks are released.
    pub(crate) caller_to_wake: Option<Waker>,
}

/// The shared state of one in-flight call. A vacant entry keeps its allocations for the next call.
///
/// The most frequently used fields come first, to minimize the number of cache lines that move between the
/// threads that access an entry.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Entry {
    roster: Option<Arc<Roster>>,
    /// The number of requests that have not ended yet.
    unfinished_requests: u32,
    /// Whether the call has failed because its unread streamed replies exceeded the mailbox limit.
    is_mailbox_overrun: bool,
    /// Whether the pool's shared clock has already woken the caller, so that the caller can set its own
    /// deadline timer.
    has_deadline_timer: bool,
    /// Whether the call has reached its quorum and the caller is now reading the stragglers.
    has_succeeded: bool,
    records: Records,
    mode: Mode,
    caller_waker: Option<Waker>,
    deadline: Option<Instant>,
    start_times: StartTimes,
    pub(crate) last_answer: Option<LastAnswer>,
    unread_replies: VecDeque<RawReply>,
    /// The number of streamed replies that were replaced by newer ones.
    replaced_reply_count: usize,
    /// The flow-control state of a streaming call.
    reply_windows: Option<Box<streamed::Windows>>,
}

impl Entry {
    /// Creates an entry that holds no call.
    pub(crate) fn vacant() -> Self {
        Self {
            roster: None,
            unfinished_requests: 0,
            is_mailbox_overrun: false,
            has_deadline_timer: false,
            has_succeeded: false,
            records: Records::new(),
            mode: Mode::Each,
            caller_waker: None,
            deadline: None,
            start_times: StartTimes::at(Instant::now()),
            last_answer: None,
            unread_replies: VecDeque::new(),
            replaced_reply_count: 0,
            reply_windows: None,
        }
    }

    /// Initializes the entry for a new call, reusing the previous call's memory.
    #[inline(always)]
    pub(crate) fn begin(&mut self, roster: Option<Arc<Roster>>, mode: Mode, started: Instant) {
        debug_assert!(self.records.is_empty(), "the previous call was not cleared");
        debug_assert!(self.unread_replies.is_empty(), "the previous call was not cleared");

        self.roster = roster;
        let size = self.target_channels().len();
        self.unfinished_requests = size as u32;
        if size <= Records::inline_size() && !self.records.spilled() {
            self.records = Records::inline_with_length([Record::QUEUED; 4], size);
        } else {
            self.records.resize(size, Record::QUEUED);
        }

        self.mode = mode;
        self.last_answer = None;
        self.start_times = StartTimes::at(started);
        self.start_times.measures_latency = !self.is_streaming();
    }

    /// Marks the request to a lagging node as undelivered without queueing it, and counts it as a failure.
    pub(crate) fn skip_lagging(&mut self, target: Target) {
        self.end_request(target, Progress::Undelivered);
        if let Mode::Counted(tally) = &mut self.mode {
            tally.count(false);
        }
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    /// Returns whether the call is still waiting for an answer on the given channel.
    pub(crate) fn awaits_answer_on(&self, ordinal: Ordinal) -> bool {
        self.target_of(ordinal).is_some_and(|target| self.progress(target).is_unfinished())
    }

    pub(crate) fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(crate) fn is_past_deadline(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }

    /// Returns the caller's waker if the deadline is at or before `horizon`. The waker is returned only once,
    /// because the caller then sets its own timer.
    pub(crate) fn waker_once_if_deadline_near(&mut self, horizon: Instant) -> Option<Waker> {
        if !self.is_past_deadline(horizon) || mem::replace(&mut self.has_deadline_timer, true) {
            return None;
        }
        self.caller_waker()
    }

    pub(crate) fn caller_waker(&mut self) -> Option<Waker> {
        self.caller_waker.clone()
    }

    /// Makes the entry vacant. The returned value must not be dropped while a lock is held.
    #[inline]
    pub(crate) fn clear(&mut self) -> impl Sized + use<> {
        debug_assert_eq!(
            self.unfinished_requests as usize,
            self.records.iter().filter(|record| record.progress.is_unfinished()).count()
        );

        self.records.clear();
        self.reply_windows = None;
        self.has_succeeded = false;
        self.replaced_reply_count = 0;
        self.is_mailbox_overrun = false;
        self.has_deadline_timer = false;
        self.deadline = None;

        // Only encoded replies are safe to drop under the lock. Dropping a local value or an error's source
        // may run user code.
        while let Some(RawReply { result: Ok(Payload::Encoded(_)), .. }) = self.unread_replies.front() {
            self.unread_replies.pop_front();
        }

        let frees_replies =
            self.unread_replies.capacity() > MAX_KEPT_REPLY_CAPACITY || !self.unread_replies.is_empty();
        let replies = frees_replies.then(|| mem::take(&mut self.unread_replies));
        (self.roster.take(), replies, self.caller_waker.take())
    }

    fn target_channels(&self) -> &[TargetChannel] {
        self.roster.as_ref().map_or(&[], |roster| roster.target_channels())
    }

    /// Returns the target that uses the given channel.
    pub(crate) fn target_of(&self, ordinal: Ordinal) -> Option<Target> {
        self.roster.as_ref()?.target_of(ordinal)
    }

    pub(crate) fn records(&self) -> &[Record] {
        &self.records
    }

    pub(crate) fn progress(&self, target: Target) -> Progress {
        self.records()[target.index()].progress
    }

    #[inline]
    fn record_mut(&mut self, target: Target) -> &mut Record {
        // Index through a slice, because `SmallVec`'s indexing is not inlined.
        &mut (*self.records)[target.index()]
    }

    pub(crate) fn is_one_way(&self) -> bool {
        matches!(self.mode, Mode::Handover(_))
    }

    /// Returns how many nodes have not replied successfully, including those that were never contacted.
    #[inline]
    pub(crate) fn count_without_reply(&self) -> usize {
        self.records().iter().filter(|record| record.progress != Progress::Replied).count()
    }

    /// Returns whether any request is still held back, queued, or waiting for its reply.
    pub(crate) fn has_unfinished_requests(&self) -> bool {
        self.unfinished_requests > 0
    }

    /// Returns whether the call is waiting for a reply on the given channel and stream.
    pub(crate) fn awaits_reply_on_stream(&self, ordinal: Ordinal, epoch: Epoch) -> bool {
        self.target_sent_on(ordinal, epoch).is_some()
    }

    /// Returns the target whose reply is expected on the given channel and stream, if any.
    pub(super) fn target_sent_on(&self, ordinal: Ordinal, epoch: Epoch) -> Option<Target> {
        self.target_of(ordinal).filter(|target| self.progress(*target) == Progress::Sent(epoch))
    }

    /// Returns whether this call could count the same server twice, now that the server has moved from
    /// `previous_node` to `current_node`. That is the case if the call started no later than `released_at`,
    /// has an answer from `previous_node`, and may also count one from `current_node`.
    pub(crate) fn may_count_server_twice(
        &self,
        current_node: &Arc<Endpoint>,
        previous_node: &Arc<Endpoint>,
        released_at: Instant,
    ) -> bool {
        let progress_at = |endpoint| {
            let index =
                self.target_channels().iter().position(|channel| Arc::ptr_eq(&channel.endpoint, endpoint))?;
            Some(self.records[index].progress)
        };

        self.start_times.call_started_at <= released_at
            && matches!(progress_at(previous_node), Some(Progress::Replied | Progress::Failed))
            && progress_at(current_node)
                .is_some_and(|progress| !self.is_streaming() || progress.is_in_flight())
    }

    /// Returns the channels on which the call is waiting for an answer.
    pub(crate) fn channels_in_flight(&self) -> impl Iterator<Item = Ordinal> {
        let requests = self.target_channels().iter().zip(&self.records);
        requests.filter(|(_, record)| record.progress.is_in_flight()).map(|(channel, _)| channel.ordinal)
    }

    /// Returns the target of the only unfinished request, if there is exactly one and it is queued or sent.
    pub(crate) fn sole_unfinished_target(&self) -> Option<Target> {
        if self.unfinished_requests != 1 {
            return None;
        }
        self.records.iter().position(|record| record.progress.is_in_flight()).map(Target::at)
    }

    /// Marks the call as successful. From now on, the caller is woken for every reply, so that it can read
    /// the stragglers.
    pub(crate) fn begin_reading_stragglers(&mut self) {
        self.has_succeeded = true;
        if matches!(self.mode, Mode::Counted(_)) {
            self.mode = Mode::Each;
        }
    }

    /// Records that the request is about to be written to stream `epoch`.
    #[inline(always)]
    pub(crate) fn mark_sent(&mut self, target: Target, epoch: Epoch) -> EntryUpdate {
        if !self.progress(target).is_in_flight() {
            return EntryUpdate::default();
        }
        if self.is_one_way() {
            return self.end_with_result(target, Ok(Payload::default()));
        }

        self.record_mut(target).progress = Progress::Sent(epoch);
        EntryUpdate { was_applied: true, caller_to_wake: None }
    }

    /// Marks a request as queued again after stream `epoch` has broken. Returns false if the call no longer
    /// expects a reply on that stream, because the node has answered or a later attempt with the same id is
    /// in progress.
    pub(crate) fn mark_requeued(&mut self, ordinal: Ordinal, epoch: Epoch, may_have_run: bool) -> bool {
        let Some(target) = self.target_sent_on(ordinal, epoch) else { return false };
        self.record_mut(target).progress = Progress::Queued;
        if may_have_run {
            self.mark_may_have_run(target, AmbiguityCause::EarlierAttempt);
        }
        true
    }

    /// Records that an upload's first chunk is being sent to a node. From now on, any error from that node is
    /// ambiguous.
    pub(crate) fn record_chunks_sent(&mut self, ordinal: Ordinal) {
        if let Some(target) = self.target_of(ordinal) {
            self.mark_may_have_run(target, AmbiguityCause::ChunksSent);
        }
    }

    /// Records that the request may have been executed, so that any later error for this target is reported
    /// as ambiguous.
    fn mark_may_have_run(&mut self, target: Target, ambiguity: AmbiguityCause) {
        let record = self.record_mut(target);
        record.ambiguity = record.ambiguity.max(ambiguity);
    }

    /// Applies a node's answer. The answer is ignored unless the request was sent and has not ended.
    #[inline(always)]
    pub(crate) fn deliver(&mut self, target: Target, incoming: Incoming, now: Instant) -> EntryUpdate {
        if !matches!(self.progress(target), Progress::Sent(_)) {
            return EntryUpdate::default();
        }

        if matches!(incoming, Incoming::Reply(_)) && self.start_times.measures_latency {
            let node = &self.target_channels()[target.index()];
            node.endpoint.counters.record_reply(self.start_times.of_request(node.ordinal), now);
        }
        let error = if let Incoming::Failure(fault) = &incoming { Some(fault.kind.class()) } else { None };
        self.last_answer = Some(LastAnswer { arrived_at: now, error });

        match (incoming, &self.mode) {
            (Incoming::Failure(fault), _) if self.may_be_from_cancelled_attempt(target, &fault) => {
                EntryUpdate::default()
            }
            (Incoming::Failure(fault), _) => self.end_with_result(target, Err(fault)),
            (Incoming::End, Mode::Streaming { .. }) => self.end_reply_stream(target),
            (Incoming::Reply(payload), Mode::Streaming { .. }) => {
                self.push_streamed_reply(target, payload, 0)
            }
            (Incoming::Update(payload, len), Mode::Streaming { .. }) => {
                self.push_streamed_reply(target, payload, len)
            }
            (Incoming::Reply(payload) | Incoming::Update(payload, _), _) => {
                self.end_with_result(target, Ok(payload))
            }
            (Incoming::End, _) => self.end_with_result(target, Ok(Payload::default())),
        }
    }

    /// Fails a request that is queued or sent.
    pub(crate) fn fail(&mut self, target: Target, fault: Fault) -> EntryUpdate {
        if self.progress(target).is_in_flight() {
            self.end_with_result(target, Err(fault))
        } else {
            EntryUpdate::default()
        }
    }

    /// Takes the next reply, or registers `waker` if none is ready. If the call has a tally, replies are held
    /// back until the tally is decided. Returns `None` once every reply has been taken and the call needs no
    /// more.
    #[inline]
    pub(crate) fn poll_reply(&mut self, waker: &Waker) -> Poll<Option<RawReply>> {
        if self.should_wake_caller() {
            return Poll::Ready(self.unread_replies.pop_front());
        }
        register_waker(&mut self.caller_waker, waker);
        Poll::Pending
    }

    /// Returns whether the caller should be woken, because a reply is ready or the tally is decided.
    #[inline]
    fn should_wake_caller(&self) -> bool {
        self.unfinished_requests == 0
            || match &self.mode {
                Mode::Counted(tally) => tally.outcome() != Outcome::Pending,
                Mode::Handover(tally) => tally.outcome() == Outcome::Reached,
                Mode::Each | Mode::Streaming { .. } => !self.unread_replies.is_empty(),
            }
    }

    /// Takes all replies that have arrived, even if the tally is undecided.
    pub(crate) fn take_replies(&mut self) -> Vec<RawReply> {
        let mut replies = Vec::with_capacity(self.unread_replies.len());
        while let Some(reply) = self.unread_replies.pop_front() {
            replies.push(reply);
        }
        replies
    }

    /// Recounts one success as a failure, because its reply could not be decoded.
    pub(crate) fn recount_success_as_failure(&mut self) {
        if let Mode::Counted(tally) = &mut self.mode {
            tally.retract();
        }
    }

    /// Moves a request to its final state. Every request ends through this method, which ensures that it ends
    /// exactly once.
    #[inline]
    fn end_request(&mut self, target: Target, end: Progress) {
        let progress = &mut self.record_mut(target).progress;
        debug_assert!(progress.is_unfinished(), "{progress:?} cannot end as {end:?}");
        debug_assert!(!end.is_unfinished(), "{progress:?} cannot end as {end:?}");

        *progress = end;
        self.unfinished_requests -= 1;
    }

    /// Ends a request, and passes its result to the caller.
    #[inline(always)]
    fn end_with_result(&mut self, target: Target, mut result: Result<Payload, Fault>) -> EntryUpdate {
        let end = match &mut result {
            Ok(_) => Progress::Replied,
            Err(fault) => self.record_fault(target, fault),
        };
        self.end_request(target, end);

        if let Mode::Counted(tally) | Mode::Handover(tally) = &mut self.mode {
            tally.count(result.is_ok());
        }

        self.unread_replies.push_back(RawReply { target, result });
        EntryUpdate {
            was_applied: true,
            caller_to_wake: if self.should_wake_caller() { self.caller_waker.take() } else { None },
        }
    }

    /// Marks the fault as ambiguous if the request may have run, and records it as the node's last error.
    /// Returns the request's final state.
    #[cold]
    fn record_fault(&self, target: Target, fault: &mut Fault) -> Progress {
        if matches!(fault.kind, NodeErrorKind::Skipped) {
            return Progress::Skipped;
        }

        self.records[target.index()].mark_ambiguous_if_in_doubt(fault);
        if self.start_times.records_errors {
            self.target_channels()[target.index()].endpoint.counters.record_failure(fault.kind.clone());
        }
        if fault.is_missed() { Progress::Undelivered } else { Progress::Failed }
    }
}

#[cfg(test)]
mod tests;

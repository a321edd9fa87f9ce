//! One call in flight: who still owes a reply, and the replies that the caller has not taken yet.
//!
//! Pure: no lock, no clock, no I/O. The table in [`pending`](super::pending) keeps entries behind locks.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::task::Waker;

use smallvec::SmallVec;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind};
use crate::link::endpoint::Endpoint;
use crate::link::roster::{Roster, Target};
use crate::quorum::tally::{Outcome, Tally};

/// A reply as it came from the target with this index.
#[derive(Debug)]
pub(crate) struct RawReply {
    pub(crate) target: usize,
    pub(crate) result: Result<Payload, Fault>,
}

/// With more room than this for replies, an entry gives it back when its call has ended.
const KEPT: usize = 16;

/// How far the call has come with one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Not offered to the node, so far, by a staged call.
    Held,
    /// Not handed to the transport.
    Queued,
    /// Handed to a connection that broke, and waiting for the next.
    Requeued,
    /// Handed to the connection with this number.
    Sent(u32),
    /// Nothing more is expected.
    Settled,
}

/// What the caller waits for.
#[derive(Debug)]
pub(crate) enum Mode {
    /// One reply from each target; the caller wants to know of each.
    Each,
    /// One reply from each target; the caller wants to know when the tally is decided.
    Counted(Tally),
    /// No replies: a target is settled once the request was handed to its transport. The caller wants to know
    /// when enough are, and else when all are settled: a failure at one target keeps nothing from the others.
    Handover(Tally),
    /// Any number of replies from each target. Without a mailbox, the nodes wait for the caller.
    Streaming { mailbox: Option<(usize, MailboxOverflow)> },
}

/// What came from a target.
#[derive(Debug)]
pub(crate) enum Incoming {
    Reply(Payload),
    /// One of many replies from this process, and the length that it would have if it were encoded.
    Update(Payload, usize),
    Failure(Fault),
    /// A streaming call ended well at this target.
    End,
}

impl Incoming {
    /// What the caller of a request gets for a status.
    pub(crate) fn of(status: Status) -> Self {
        if status.code() == Code::Ok {
            Self::End
        } else {
            Self::Failure(Fault::sent(NodeErrorKind::Status(status), None))
        }
    }
}

/// What the table has to do after a change.
#[derive(Debug, Default)]
pub(crate) struct Effect {
    /// The change was taken; otherwise it came too late.
    pub(crate) taken: bool,
    /// Whom to wake, with no lock held.
    pub(crate) wake: Option<Waker>,
}

/// One call in flight, or the memory for one.
///
/// Its fields are in the order in which they are used most: threads pass an entry to one another several times in a call,
/// and each cache line of it that they look at costs them a tenth of a microsecond.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Entry {
    roster: Option<Arc<Roster>>,
    open: u32,
    overrun: bool,
    progress: SmallVec<[Progress; 4]>,
    mode: Mode,
    waker: Option<Waker>,
    /// When the caller wants to be woken, unless it has a timer for that.
    deadline: Option<Instant>,
    started: Started,
    /// When the last reply came.
    pub(crate) answered: Option<Instant>,
    replies: VecDeque<RawReply>,
    dropped: usize,
    /// The flow control of a streaming call.
    windows: Option<Box<streamed::Windows>>,
    /// Targets at which an earlier sending may have taken effect.
    in_doubt: Vec<usize>,
    /// Targets that have certainly not got the request: they miss it if the call succeeds.
    missed: SmallVec<[usize; 2]>,
    /// Targets at which an attempt was cancelled.
    cancelled: Vec<usize>,
}

/// Targets that have not come to an end, and how far a call has come with them.
pub(crate) type OpenTargets = SmallVec<[(usize, Progress); 4]>;

/// What of a call is left when it ends.
#[derive(Debug, Default)]
pub(crate) struct Ended {
    pub(crate) open: OpenTargets,
    /// The targets at which an earlier sending may have taken effect.
    pub(crate) in_doubt: Vec<usize>,
    pub(crate) answered: Option<Instant>,
    pub(crate) is_staged: bool,
    /// The call failed because its replies were not taken in time.
    pub(crate) is_overrun: bool,
}

/// What the caller sees when it looks.
pub(crate) enum Look {
    /// Nothing to report; the waker is kept.
    Wait,
    /// The next reply, in order of arrival.
    Reply(RawReply),
    /// Every target is settled and every reply was taken.
    Done,
}

impl Entry {
    /// No call.
    pub(crate) fn vacant() -> Self {
        Self {
            roster: None,
            progress: SmallVec::new(),
            mode: Mode::Each,
            replies: VecDeque::new(),
            open: 0,
            dropped: 0,
            windows: None,
            in_doubt: Vec::new(),
            missed: SmallVec::new(),
            cancelled: Vec::new(),
            overrun: false,
            deadline: None,
            started: Started::at(Instant::now()),
            answered: None,
            waker: None,
        }
    }

    /// Begins a call, in the memory of the one before it.
    #[inline(always)]
    pub(crate) fn begin(&mut self, roster: Option<Arc<Roster>>, mode: Mode, started: Instant) {
        self.roster = roster;
        self.open = self.targets().len() as u32;
        if self.targets().len() <= self.progress.inline_size() && !self.progress.spilled() {
            self.progress = SmallVec::from_buf_and_len([Progress::Queued; 4], self.open as usize);
        } else {
            self.progress.resize(self.open as usize, Progress::Queued);
        }
        self.mode = mode;
        self.answered = None;
        self.started = Started::at(started);
        self.started.is_timed = !self.is_streaming();
    }

    /// The call is made without this target.
    pub(crate) fn leave_behind(&mut self, target: usize) {
        self.close(target);
        self.missed.push(target);
        if let Mode::Counted(tally) = &mut self.mode {
            tally.count(false);
        }
    }

    /// The caller wants to be woken when the call has to end.
    pub(crate) fn ends_at(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
    }

    /// Whom to wake, if the deadline is not after `by`. The caller has a timer from then on.
    pub(crate) fn due(&mut self, by: Instant) -> Option<Waker> {
        self.deadline.take_if(|deadline| *deadline <= by)?;
        self.waker.clone()
    }

    /// Whom to wake.
    pub(crate) fn waiter(&mut self) -> Option<Waker> {
        self.waker.clone()
    }

    /// Ends the call. Gives what is to be dropped with no lock held.
    #[inline(always)]
    pub(crate) fn clear(&mut self) -> impl Sized + use<> {
        self.progress.clear();
        self.in_doubt.clear();
        self.missed.clear();
        self.cancelled.clear();
        self.windows = None;
        (self.dropped, self.overrun, self.deadline) = (0, false, None);
        // Values from this process and the sources of errors may be types of the user.
        while let Some(RawReply { result: Ok(Payload::Encoded(_)), .. }) = self.replies.front() {
            self.replies.pop_front();
        }
        let gives_back = self.replies.capacity() > KEPT || !self.replies.is_empty();
        let replies = gives_back.then(|| mem::take(&mut self.replies));
        (self.roster.take(), replies, self.waker.take())
    }

    #[inline]
    fn target(&self, target: usize) -> Option<&Target> {
        self.targets().get(target)
    }

    #[inline]
    fn targets(&self) -> &[Target] {
        self.roster.as_ref().map_or(&[], |roster| roster.targets())
    }

    /// Whether the call waits for a reply on stream `epoch` of the channel with this ordinal.
    pub(crate) fn was_sent_on(&self, ordinal: u32, epoch: u32) -> bool {
        self.position(ordinal).is_some_and(|target| self.progress(target) == Progress::Sent(epoch))
    }

    /// Whether the call may count a reply that `open` has yet to give beside one that `other` gave up to `until`.
    pub(crate) fn counts_both(&self, open: &Arc<Endpoint>, other: &Arc<Endpoint>, until: Instant) -> bool {
        let find =
            |endpoint| self.targets().iter().position(|target| Arc::ptr_eq(&target.endpoint, endpoint));
        self.started.at <= until
            && find(open).is_some()
            && find(other).is_some_and(|other| {
                self.progress(other) == Progress::Settled && !self.missed.contains(&other)
            })
            && (!matches!(self.mode, Mode::Streaming { .. })
                || find(open).is_some_and(|open| self.owes(open)))
    }

    /// The index of the target with this ordinal.
    #[inline]
    pub(crate) fn position(&self, ordinal: u32) -> Option<usize> {
        self.roster.as_ref()?.position(ordinal)
    }

    /// Whether a target was asked and has not replied.
    pub(crate) fn owes(&self, target: usize) -> bool {
        !matches!(self.progress(target), Progress::Settled | Progress::Held)
    }

    /// The ordinals of the nodes that were asked and have not replied.
    pub(crate) fn owing(&self) -> impl Iterator<Item = u32> {
        let nodes = self.targets().iter().enumerate();
        nodes.filter(|(target, _)| self.owes(*target)).map(|(_, node)| node.ordinal)
    }

    /// The call has succeeded. Its caller still takes the replies of the other targets, which are given.
    pub(crate) fn reached(&mut self) -> OpenTargets {
        if matches!(self.mode, Mode::Counted(_)) {
            self.mode = Mode::Each;
        }
        self.open_targets()
    }

    /// Whether there are targets that have not come to an end.
    pub(crate) fn is_open(&mut self) -> bool {
        self.open > 0
    }

    /// The targets that have not come to an end, and how far the call has come with them.
    #[inline(always)]
    pub(crate) fn open_targets(&self) -> OpenTargets {
        let mut open = OpenTargets::new();
        for (target, &progress) in self.progress.iter().enumerate() {
            if progress != Progress::Settled {
                open.push((target, progress));
            }
        }
        open
    }

    /// What is left of the call. If it has `succeeded`, what its targets have missed is counted.
    #[inline(always)]
    pub(crate) fn ended(&mut self, succeeded: bool) -> Ended {
        if succeeded && !self.missed.is_empty() {
            self.count_missed();
        }
        let open = self.open_targets();
        if self.is_staged() {
            self.measure_unanswered(Instant::now());
        }
        let in_doubt = mem::take(&mut self.in_doubt);
        Ended {
            open,
            in_doubt,
            answered: self.answered,
            is_staged: self.is_staged(),
            is_overrun: self.overrun,
        }
    }

    /// Of a staged call, nothing is missed: it need not reach every node.
    #[cold]
    fn count_missed(&self) {
        let missed = self.missed.iter().filter(|_| !self.is_staged());
        missed.filter_map(|target| self.target(*target)).for_each(|node| node.endpoint.counters.missed());
    }

    #[inline]
    pub(crate) fn progress(&self, target: usize) -> Progress {
        self.progress.get(target).copied().unwrap_or(Progress::Settled)
    }

    /// The only target that is not settled, if there is exactly one and it was asked.
    pub(crate) fn only_open(&self) -> Option<usize> {
        let open = || self.progress.iter().position(|progress| *progress != Progress::Settled);
        (self.open == 1).then(open).flatten().filter(|&target| self.progress[target] != Progress::Held)
    }

    /// The request is about to be handed to the connection with number `epoch`.
    #[inline(always)]
    pub(crate) fn sent(&mut self, target: usize, epoch: u32) -> Effect {
        match self.progress(target) {
            Progress::Settled | Progress::Held => Effect::default(),
            _ if matches!(self.mode, Mode::Handover(_)) => self.settle(target, Ok(Payload::default())),
            _ => {
                self.progress[target] = Progress::Sent(epoch);
                Effect { taken: true, ..Effect::default() }
            }
        }
    }

    /// The request waits again for a connection, if it was handed to that with number `epoch`. False if not. `may_have_run`
    /// tells whether it may have taken effect there.
    pub(crate) fn requeued(&mut self, target: usize, epoch: u32, may_have_run: bool) -> bool {
        let is_out = self.progress(target) == Progress::Sent(epoch);
        if is_out && may_have_run {
            self.progress[target] = Progress::Requeued;
            self.doubt(target);
        } else if is_out {
            self.progress[target] = Progress::Queued;
        }
        is_out
    }

    /// Whatever ends the call at this target from now on, its request may have taken effect there.
    fn doubt(&mut self, target: usize) {
        if !self.in_doubt.contains(&target) {
            self.in_doubt.push(target);
        }
    }

    /// Something came from a target. A reply before the request was sent is nobody's.
    #[inline(always)]
    pub(crate) fn deliver(&mut self, target: usize, incoming: Incoming, now: Instant) -> Effect {
        if !matches!(self.progress(target), Progress::Sent(_)) {
            return Effect::default();
        }
        if matches!(incoming, Incoming::Reply(_))
            && self.started.is_timed
            && let Some(node) = self.target(target)
        {
            node.endpoint.counters.replied_after(now - self.started.of(node.ordinal));
        }
        self.answered = Some(now);
        match (incoming, &self.mode) {
            (Incoming::Failure(fault), _) if self.is_echo(target, &fault) => Effect::default(),
            (Incoming::Failure(fault), _) => self.settle(target, Err(fault)),
            (Incoming::End, Mode::Streaming { .. }) => self.end(target),
            (Incoming::Reply(payload), Mode::Streaming { .. }) => self.push_streamed(target, payload, 0),
            (Incoming::Update(payload, len), Mode::Streaming { .. }) => {
                self.push_streamed(target, payload, len)
            }
            (Incoming::Reply(payload) | Incoming::Update(payload, _), _) => self.settle(target, Ok(payload)),
            (Incoming::End, _) => self.settle(target, Ok(Payload::default())),
        }
    }

    /// The call failed at a target that it was offered to, whatever its progress.
    pub(crate) fn fail(&mut self, target: usize, fault: Fault) -> Effect {
        match self.progress(target) {
            Progress::Settled | Progress::Held => Effect::default(),
            _ => self.settle(target, Err(fault)),
        }
    }

    /// Takes the next of what has come. With a tally, nothing is reported until that is decided.
    #[inline]
    pub(crate) fn look(&mut self, waker: &Waker) -> Look {
        let due = self.open == 0
            || match &self.mode {
                Mode::Counted(tally) => tally.outcome() != Outcome::Pending,
                Mode::Handover(tally) => tally.outcome() == Outcome::Reached,
                Mode::Each | Mode::Streaming { .. } => !self.replies.is_empty(),
            };
        if due {
            return self.replies.pop_front().map_or(Look::Done, Look::Reply);
        }
        if !self.waker.as_ref().is_some_and(|kept| kept.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
        Look::Wait
    }

    /// Takes what has come, decided or not.
    pub(crate) fn take_replies(&mut self) -> Vec<RawReply> {
        self.replies.drain(..).collect()
    }

    /// A reply that was counted could not be decoded.
    pub(crate) fn retract(&mut self) {
        if let Mode::Counted(tally) = &mut self.mode {
            tally.retract();
        }
    }

    /// How many replies of a streaming call were replaced by newer ones before they were taken.
    pub(crate) fn take_dropped(&mut self) -> usize {
        mem::take(&mut self.dropped)
    }

    #[inline]
    fn close(&mut self, target: usize) {
        self.progress[target] = Progress::Settled;
        self.open -= 1;
    }

    #[inline(always)]
    fn settle(&mut self, target: usize, mut result: Result<Payload, Fault>) -> Effect {
        self.close(target);
        if let Err(fault) = &mut result {
            self.failed(target, fault);
        }
        let due = match &mut self.mode {
            Mode::Counted(tally) => {
                tally.count(result.is_ok());
                tally.outcome() != Outcome::Pending
            }
            Mode::Handover(tally) => {
                tally.count(result.is_ok());
                tally.outcome() == Outcome::Reached
            }
            Mode::Each | Mode::Streaming { .. } => true,
        };
        self.replies.push_back(RawReply { target, result });
        let wake = if due || self.open == 0 { self.waker.take() } else { None };
        Effect { taken: true, wake }
    }

    #[cold]
    fn failed(&mut self, target: usize, fault: &mut Fault) {
        fault.earlier |= self.in_doubt.contains(&target);
        if !matches!(fault.kind, NodeErrorKind::Skipped)
            && let Some(node) = self.target(target)
        {
            node.endpoint.counters.failed(fault.kind.clone());
            if fault.is_missed() {
                self.missed.push(target);
            }
        }
    }

    fn end(&mut self, target: usize) -> Effect {
        self.close(target);
        let wake = if self.open == 0 { self.waker.take() } else { None };
        Effect { taken: true, wake }
    }
}

mod staged;
mod streamed;
#[cfg(test)]
mod tests;

pub(crate) use self::staged::Started;
pub use self::streamed::MailboxOverflow;

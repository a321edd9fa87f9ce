//! A call in flight, and its end.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::Code;

use crate::call::intercept::ReplyChain;
use crate::call::leftovers::Leftovers;
use crate::call::observed::Observed;
use crate::call::request::fail;
use crate::call::schedule::Schedule;
use crate::codec::MessageError;
use crate::codec::payload::Payload;
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumError, QuorumErrorKind};
use crate::id::MessageId;
use crate::link::admission::Ticket;
use crate::link::entry::{Ended, Entry, Look, Progress, RawReply};
use crate::link::handling::{self, WaitsForOthers};
use crate::link::members::Targets;
use crate::link::node::Node;
use crate::link::pool::Pool;
use crate::link::queue::{Awaits, Leave, Left};
use crate::observe::CallOutcome;

/// A call in flight. Dropping it removes the call everywhere at once (G4).
pub(crate) struct Call<Resp> {
    /// Absent for a call that was refused as a whole, and after the end.
    pub(super) id: Option<MessageId>,
    pub(super) targets: Targets,
    pub(crate) method: &'static str,
    pub(super) open: fn(Payload) -> Result<Resp, MessageError>,
    pub(crate) deadline: Option<Instant>,
    /// The timer of the deadline, once that is near; or that of the pause of a refused call.
    pub(super) timer: Option<Pin<Box<Sleep>>>,
    /// Resolves when nobody waits any more for the handler that made the call.
    pub(super) caller_gone: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// The handler that made the call waits for it.
    pub(super) waits: Option<WaitsForOthers>,
    /// What it expects from each node.
    pub(super) awaits: Awaits,
    pub(super) counts: Counts,
    /// The call has succeeded: other nodes may go on with their work for it.
    pub(super) reached: bool,
    /// The places that its request got in the queues of its targets, as far as they are known.
    pub(super) places: Places,
    /// After success: requests that have no room yet in the queues of slower nodes.
    pub(super) leftovers: Option<Box<Leftovers>>,
    /// Nodes that were not asked, because they lag, or because the call was refused.
    pub(super) left_behind: LeftBehind,
    /// How many replies were replaced by newer ones until then, and are not accounted for.
    pub(super) dropped: usize,
    /// What was left of the call when it was taken out of the table.
    pub(super) closed: Option<Box<Ended>>,
    /// The interceptors that replies go through.
    pub(super) interceptors: Option<Box<dyn ReplyChain<Resp>>>,
    /// Asks nodes later, or again.
    pub(super) schedule: Option<Box<Schedule>>,
    /// The decision of admission control, until the call is decided.
    pub(super) ticket: Option<Ticket>,
    /// The span and metrics of the call, if it is observed.
    pub(super) observed: Option<Box<Observed>>,
}

/// How many nodes have succeeded and how many have failed. The first reply or error of each node counts.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) successes: usize,
    pub(super) failures: usize,
    /// The nodes that were counted, if they may reply more than once.
    seen: Vec<usize>,
}

impl Counts {
    #[inline]
    fn add(&mut self, target: usize, succeeded: bool, is_last: bool) {
        if !is_last {
            if self.seen.contains(&target) {
                return;
            }
            self.seen.push(target);
        }
        let count = if succeeded { &mut self.successes } else { &mut self.failures };
        *count += 1;
    }
}

/// How much earlier than this process a node may report that the deadline has passed. The node measures the time from
/// the arrival of the request, in whole milliseconds.
pub(super) const CLOCKS_DIFFER: Duration = Duration::from_millis(5);

/// Targets that are not asked.
pub(super) type LeftBehind = SmallVec<[usize; 2]>;

/// The places that a request got in the queues of its targets; 0 where it got none.
pub(super) type Places = SmallVec<[u64; 4]>;

impl<Resp> Call<Resp> {
    #[inline]
    pub(super) fn pool(&self) -> Option<&Arc<Pool>> {
        self.targets.iter().next().map(|node| node.channel().pool())
    }

    pub(crate) fn size(&self) -> usize {
        self.targets.len()
    }

    /// Whether a node may reply more than once.
    pub(crate) fn is_streaming(&self) -> bool {
        self.awaits == Awaits::Replies
    }

    /// How many nodes have succeeded, and how many have failed.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.counts.successes, self.counts.failures)
    }

    /// The kind of the error if the call fails before its deadline.
    pub(crate) fn failure(&self) -> QuorumErrorKind {
        match self.awaits {
            Awaits::Handover => QuorumErrorKind::SendFailure,
            _ => QuorumErrorKind::Incomplete,
        }
    }

    /// The next reply, if one has arrived.
    #[inline(always)]
    pub(crate) fn look(&mut self, waker: &Waker) -> Look {
        if self.schedule.is_some() { self.look_on_schedule(waker) } else { self.look_for_replies(waker) }
    }

    #[inline(always)]
    pub(super) fn look_for_replies(&mut self, waker: &Waker) -> Look {
        let (Some(id), Some(pool)) = (self.id, self.pool()) else { return self.look_refused(waker) };
        match pool.pending().look(id, waker) {
            Look::Wait if self.fail_if_own_turn_is_held() => pool.pending().look(id, waker),
            look => look,
        }
    }

    /// Changes the entry of the call in the table; `None` if it is gone.
    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.pool()?.pending().with(self.id?, change)
    }

    /// Whether a node has still to answer.
    pub(crate) fn is_open(&self) -> bool {
        self.with(Entry::is_open).unwrap_or(false)
    }

    /// Whether the deadline has passed.
    pub(crate) fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Takes the call out of the table, so that no further replies arrive. Returns those that have arrived
    /// and were not looked at. Account for them before you ask for the [`unsettled`](Self::unsettled) nodes.
    pub(crate) fn close(&mut self) -> Vec<RawReply> {
        let (Some(id), None) = (self.id, &self.closed) else { return Vec::new() };
        self.withdraw_unsent(id);
        let succeeded = self.goes_on();
        let end = |entry: &mut Entry| (entry.take_replies(), entry.take_dropped(), entry.ended(succeeded));
        let Some((replies, dropped, ended)) = self.pool().and_then(|pool| pool.pending().end(id, end)) else {
            return Vec::new();
        };
        self.dropped += dropped;
        self.closed = Some(Box::new(ended));
        replies
    }

    /// Withdraws the requests that were not sent. From then on it is certain which nodes do not get theirs, and the errors
    /// can say so.
    fn withdraw_unsent(&self, id: MessageId) {
        for (target, progress) in self.with(|entry| entry.open_targets()).unwrap_or_default() {
            if !matches!(progress, Progress::Queued | Progress::Requeued) {
                continue;
            }
            let node = self.target(target);
            let is_withdrawn = node.channel().withdraw(id, self.place(target));
            if is_withdrawn && progress == Progress::Queued && self.goes_on() {
                node.counters().missed();
            }
        }
    }

    /// How many replies were replaced by newer ones.
    pub(crate) fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped) + self.with(Entry::take_dropped).unwrap_or_default()
    }

    /// Whether replies may be changed before they count.
    pub(crate) fn is_intercepted(&self) -> bool {
        self.interceptors.is_some()
    }

    /// The request was put into the queue of a node once more, at this place.
    pub(crate) fn moved(&mut self, target: usize, place: u64) {
        if let Some(old) = self.places.get_mut(target) {
            *old = place;
        }
    }

    pub(super) fn place(&self, target: usize) -> u64 {
        self.places.get(target).copied().unwrap_or(0)
    }

    /// Decodes a reply and passes it through the interceptors; `None` if one of them has left it out and more
    /// may come.
    #[inline(always)]
    pub(crate) fn receive(&mut self, reply: RawReply) -> Option<Result<Resp, NodeError>> {
        let target = reply.target;
        let reply = self.decode(reply);
        if let Some(observed) = &mut self.observed {
            observed.reply(self.targets.get(target), reply.as_ref().err());
        }
        self.pass(target, reply)
    }

    /// Passes a reply or error through the interceptors, and counts what comes out.
    #[inline(always)]
    pub(crate) fn pass(
        &mut self,
        target: usize,
        reply: Result<Resp, NodeError>,
    ) -> Option<Result<Resp, NodeError>> {
        let is_last = !self.is_streaming();
        let reply = match &mut self.interceptors {
            Some(chain) => chain
                .receive(self.targets.get(target), reply, is_last)
                .filter(|reply| reply.as_ref().err().is_none_or(|error| !self.asks_again(target, error)))?,
            None => reply,
        };
        self.counts.add(target, reply.is_ok(), is_last);
        Some(reply)
    }

    /// The reply of one node, decoded.
    #[inline(always)]
    fn decode(&self, reply: RawReply) -> Result<Resp, NodeError> {
        let fault = match reply.result {
            Ok(payload) => match (self.open)(payload) {
                Ok(response) => return Ok(response),
                Err(error) => {
                    // It was counted as a success.
                    self.with(Entry::retract);
                    self.target(reply.target).counters().failed(NodeErrorKind::Decode);
                    Fault::sent(NodeErrorKind::Decode, Some(Arc::new(error.of(self.method))))
                }
            },
            Err(fault) => self.or_late(fault),
        };
        Err(self.error(reply.target, fault))
    }

    /// Turns a status that says that the deadline of this call has passed into `DeadlineExceeded`, with the
    /// status as its source.
    ///
    /// The node merely noticed the deadline before the timer here did. Which of them is first is a matter of chance,
    /// and the error must not depend on it.
    fn or_late(&self, fault: Fault) -> Fault {
        match fault.kind {
            NodeErrorKind::Status(status)
                if status.code() == Code::DeadlineExceeded
                    && self.deadline.is_some_and(|deadline| Instant::now() + CLOCKS_DIFFER >= deadline) =>
            {
                let sent = fault.sent && NodeErrorKind::Status(status.clone()).may_have_run();
                Fault { kind: NodeErrorKind::DeadlineExceeded, source: Some(Arc::new(status)), sent, ..fault }
            }
            kind => Fault { kind, ..fault },
        }
    }

    #[inline]
    pub(crate) fn node(&self, target: usize) -> crate::id::NodeId {
        self.targets.get(target).id()
    }

    pub(crate) fn target(&self, target: usize) -> &Node {
        self.targets.get(target)
    }

    fn error(&self, target: usize, fault: Fault) -> NodeError {
        fault.of(self.targets.get(target))
    }

    /// An error for each node that was left behind, once.
    pub(crate) fn take_left_behind(&mut self) -> Vec<(usize, NodeError)> {
        let kind = if self.id.is_some() {
            NodeErrorKind::Lagging
        } else if self.is_refused() {
            NodeErrorKind::Overloaded
        } else {
            NodeErrorKind::QueueFull
        };
        let left_behind = std::mem::take(&mut self.left_behind).into_iter();
        left_behind.map(|target| (target, self.error(target, Fault::unsent(kind.clone(), None)))).collect()
    }

    /// An error for each node without a result, of a call that was [closed](Self::close).
    pub(crate) fn unsettled(&mut self, kind: &NodeErrorKind) -> Vec<(usize, NodeError)> {
        let mut errors = self.take_left_behind();
        let Some(ended) = &self.closed else { return errors };
        let error = |target, mut fault: Fault| {
            fault.earlier |= ended.in_doubt.contains(&target);
            (target, self.error(target, fault))
        };
        for &(target, progress) in &ended.open {
            let sent = match progress {
                Progress::Settled => continue,
                Progress::Held => {
                    let last = self.schedule.as_ref().and_then(|schedule| schedule.last(target)).cloned();
                    let never = || Fault::unsent(NodeErrorKind::Cancelled, None);
                    let fault = last.map_or_else(never, |last| self.or_late(last));
                    errors.push(error(target, fault));
                    continue;
                }
                Progress::Queued => false,
                Progress::Sent(_) | Progress::Requeued => true,
            };
            if matches!(kind, NodeErrorKind::DeadlineExceeded) {
                self.targets.get(target).counters().failed(kind.clone());
            }
            // "No connection" says more than "the call ended".
            let down = self.targets.get(target).channel().down_because();
            let fault = if let Some(source) =
                down.clone().filter(|_| !sent && matches!(kind, NodeErrorKind::Cancelled))
            {
                Fault::unsent(NodeErrorKind::Unavailable, Some(source))
            } else {
                let late = matches!(kind, NodeErrorKind::DeadlineExceeded);
                let held =
                    late.then(|| handling::turn_held(self.targets.get(target).channel()).or(down)).flatten();
                if sent { Fault::sent(kind.clone(), held) } else { Fault::unsent(kind.clone(), held) }
            };
            errors.push(error(target, fault));
        }
        errors
    }

    /// Ends a call that has succeeded. Its requests still go to the other nodes. Ready when the queues of slower nodes
    /// have room for the requests that still wait, or when these nodes lag.
    #[inline(always)]
    pub(crate) fn poll_reached(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.reached {
            self.reached = true;
            drop(self.waits.take());
            self.record_outcome(CallOutcome::Ok);
            self.end();
        }
        self.poll_leftovers(cx)
    }

    /// Like [`poll_reached`](Self::poll_reached), for a caller that still wants the replies of the other nodes.
    pub(crate) fn poll_reached_early(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.reached {
            self.reached = true;
            self.outlives_caller();
            self.end_ticket(self.with(|entry| entry.answered).flatten(), true);
            self.record_outcome(CallOutcome::Ok);
            if let Some(id) = self.id {
                for (target, progress) in self.with(Entry::reached).unwrap_or_default() {
                    if matches!(progress, Progress::Queued | Progress::Requeued) {
                        self.leave(id, target, Awaits::Reply, progress);
                    }
                }
            }
        }
        self.poll_leftovers(cx)
    }

    /// The call has succeeded, so it goes on even if the caller of the handler that made it goes away.
    pub(crate) fn outlives_caller(&mut self) {
        self.caller_gone = None;
    }

    fn poll_leftovers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(leftovers) = &mut self.leftovers else { return Poll::Ready(()) };
        ready!(Pin::new(&mut **leftovers).poll(cx));
        let missed = leftovers.take_missed();
        self.leftovers = None;
        missed.iter().for_each(|(node, left)| self.missed(node, *left));
        Poll::Ready(())
    }

    /// Records that a node does not get the request, because it lags or is gone: the call fails there, unless it has
    /// ended.
    fn missed(&self, node: &Node, left: Left) {
        match self.id {
            Some(id) => fail(node, id, Fault::unsent(NodeErrorKind::Lagging, None)),
            None if left.sent_before => {}
            None => node.counters().missed(),
        }
    }

    /// Hands the waiting request for a target over to the target's queue, because the call has succeeded without this
    /// target.
    fn leave(&mut self, id: MessageId, target: usize, awaits: Awaits, progress: Progress) {
        let sent_before = progress == Progress::Requeued;
        let left = Left { id, place: self.place(target), awaits, needed: false, sent_before };
        let node = self.targets.get(target);
        if Leftovers::leave(&mut self.leftovers, node, left, self.deadline) == Leave::Missed {
            self.missed(node, left);
        }
    }

    /// Records how the call has ended, for its span and metrics.
    #[inline]
    pub(crate) fn record_outcome(&mut self, outcome: CallOutcome) {
        if let Some(mut observed) = self.observed.take() {
            observed.ended(outcome);
        }
    }

    pub(crate) fn quorum_error(
        &mut self,
        kind: QuorumErrorKind,
        (needed, replies): (usize, usize),
        nodes: Vec<NodeError>,
    ) -> QuorumError {
        self.record_outcome(if self.is_refused() { CallOutcome::Overloaded } else { kind.into() });
        QuorumError::new(kind, self.method, (needed, replies, self.size()), nodes)
    }

    /// Whether the call has succeeded, and its requests still go to the other nodes.
    fn goes_on(&self) -> bool {
        self.reached && !self.is_streaming()
    }

    /// Removes the call everywhere.
    pub(crate) fn end(&mut self) {
        let Some(id) = self.id.take() else { return };
        let (goes_on, is_closed) = (self.goes_on(), self.closed.is_some());
        let ended = match self.closed.take() {
            Some(ended) => Some(*ended),
            None => self.pool().and_then(|pool| pool.pending().end(id, |entry| entry.ended(goes_on))),
        };
        let Some(Ended { open, is_staged, is_overrun, answered, .. }) = ended else { return };
        self.end_ticket(answered, self.reached || open.is_empty());
        if is_overrun {
            // Nodes keep replying to an overrun call until they are told to stop.
            self.targets.iter().for_each(|node| node.channel().cancel(id));
        }
        // A staged call need not reach every node.
        let stays = goes_on && !is_staged;
        for (target, progress) in open {
            match progress {
                Progress::Settled | Progress::Held => {}
                // Withdrawn before, unless the connection has just broken.
                Progress::Queued if is_closed => {}
                Progress::Requeued if is_closed => {
                    self.target(target).channel().withdraw(id, self.place(target));
                }
                Progress::Queued | Progress::Requeued if stays => {
                    self.leave(id, target, Awaits::NoLonger, progress);
                }
                Progress::Sent(_) if goes_on => {}
                Progress::Queued | Progress::Requeued => {
                    self.target(target).channel().give_up(id, self.place(target));
                }
                Progress::Sent(_) => self.target(target).channel().cancel(id),
            }
        }
    }
}

impl<Resp> Drop for Call<Resp> {
    fn drop(&mut self) {
        if self.observed.is_some() {
            // Once every node has answered and the caller has taken all replies, nothing is given up.
            let gives_up = self.is_open();
            self.record_outcome(if gives_up { CallOutcome::Dropped } else { CallOutcome::Ended });
        }
        if self.id.is_some() {
            self.end();
        }
        self.end_ticket(None, false);
    }
}

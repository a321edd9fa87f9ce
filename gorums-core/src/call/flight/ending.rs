//! Ends a call: removes its entry, carries out each request's [disposition](super::disposition), and builds
//! the errors of the nodes that have not answered.

use std::task::{Context, Poll, ready};

use tokio::time::Instant;

use super::disposition::{Action, EndedCall, Ending, misses_success};
use super::{FinalRecords, Flight, Kind, Phase};
use crate::call::detach::{PendingDetach, UnsentWork};
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumErrorKind, TimeLimit};
use crate::id::MessageId;
use crate::link::calls::entry::{Entry, LastAnswer, Progress, RawReply, Record, Records};
use crate::link::endpoint::ledger::Straggler;
use crate::link::handling;
use crate::link::ids::Target;
use crate::link::queue::{Awaits, UnsentRequest};
use crate::observe::CallOutcome;
use crate::wire::CancelReason;

/// The replies that the caller had not taken when its call was closed.
#[derive(Default)]
pub(in crate::call) struct UnreadReplies {
    pub(in crate::call) replies: Vec<RawReply>,
    /// How many additional replies were discarded because newer ones replaced them.
    pub(in crate::call) replaced_count: usize,
}

/// Why a call's entry is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    /// The caller does not need the remaining results.
    End,
    /// The caller will report the remaining results, so the unread replies and the records are kept. Unless
    /// the call is uncancellable, its queued requests have already been withdrawn.
    Close,
}

/// The requests of a call whose entry has been removed. Each still has to be detached, cancelled or otherwise
/// handled according to its disposition.
struct UnsettledRequests {
    call: EndedCall,
    records: Records,
}

impl Flight {
    /// Ends the call as a success. Returns `Ready` once every unsent request has been accepted into its
    /// node's backlog or dropped.
    pub(crate) fn poll_succeed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.record_success();
        self.expiry.unlink_from_handler();
        self.end();
        self.poll_room_for_unsent_work(cx)
    }

    /// Like [`poll_succeed`](Self::poll_succeed), but the call keeps its entry, so that the caller can read
    /// its stragglers.
    pub(crate) fn poll_succeed_with_stragglers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let was_running = matches!(self.phase, Phase::Running(_));
        self.record_success();

        let snapshot = |entry: &mut Entry| {
            entry.begin_reading_stragglers();
            (Records::from(entry.records()), entry.last_answer)
        };
        if let Some(id) = self.id().filter(|_| was_running)
            && let Some((records, last_answer)) = self.with_entry(snapshot)
        {
            self.expiry.ignore_upstream_cancellation();
            self.report_end_to_admission(last_answer, true);
            self.detach_queued_requests(id, &records);
        }

        self.poll_room_for_unsent_work(cx)
    }

    /// Returns `Ready` when the call may report its failure. An uncancellable call first waits for room in
    /// its nodes' backlogs, as a successful call does.
    #[cold]
    pub(in crate::call) fn poll_ready_to_fail(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.is_uncancellable {
            return Poll::Ready(());
        }

        if let Some(id) = self.id().filter(|_| self.pending_detach.is_none()) {
            self.detach_queued_requests(id, &self.records());
        }
        self.poll_room_for_unsent_work(cx)
    }

    /// Returns a snapshot of the call's records, which is empty if the call has no entry.
    fn records(&self) -> Records {
        self.with_entry(|entry| Records::from(entry.records())).unwrap_or_default()
    }

    /// Detaches the queued requests of a call that keeps its entry.
    fn detach_queued_requests(&mut self, id: MessageId, records: &[Record]) {
        for target in queued_targets(records) {
            self.detach_request(id, target, Awaits::Reply);
        }
    }

    #[inline]
    fn record_success(&mut self) {
        self.record_outcome(CallOutcome::Ok);

        match &mut self.phase {
            Phase::Running(id) => self.phase = Phase::Succeeded(*id),
            // The entry is already gone, because all nodes have answered or the deadline passed during a
            // grace period.
            Phase::Closed(summary) if summary.counts_missed_on_success => {
                summary.counts_missed_on_success = false;
                let records = Records::from(&summary.records[..]);
                progress_by_target(&records)
                    .filter(|(_, progress)| misses_success(*progress))
                    .for_each(|(target, progress)| self.count_missed(target, progress));
            }
            Phase::Refused(_) => self.count_recipients_of_refused_as_missed(),
            Phase::Succeeded(_) | Phase::Closed(_) | Phase::Finished => {}
        }
    }

    #[cold]
    pub(super) fn count_recipients_of_refused_as_missed(&mut self) {
        let Phase::Refused(refusal) = &mut self.phase else { return };
        for index in std::mem::take(&mut refusal.missed_on_success) {
            self.count_missed(Target::at(index), Progress::Undelivered);
        }
    }

    fn poll_room_for_unsent_work(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(detaching) = &mut *self.pending_detach else { return Poll::Ready(()) };
        ready!(detaching.poll(cx));
        self.pending_detach.clear();
        Poll::Ready(())
    }

    /// Removes the call from the call table, if it is still there. Any unread replies are discarded.
    pub(crate) fn end(&mut self) {
        if let Some(id) = self.id() {
            self.remove_entry(id, Removal::End);
        }
    }

    /// Ends a call that was dropped early, and reports its outcome. Not inlined, because every application
    /// would otherwise compile many copies of it.
    #[inline(never)]
    fn end_on_drop(&mut self) {
        if self.telemetry.is_some() {
            self.record_outcome_of_drop();
        }

        self.end();
        self.report_end_to_admission(None, false);
    }

    #[cold]
    fn record_outcome_of_drop(&mut self) {
        if self.has_unfinished_requests() {
            self.record_outcome(CallOutcome::Dropped);
        } else if self.has_failed_on_every_node() {
            self.record_failure(QuorumErrorKind::Incomplete);
        } else {
            self.record_outcome(CallOutcome::Ended);
        }
    }

    /// Returns whether a call without unfinished requests has only failures, whether or not they have been read.
    fn has_failed_on_every_node(&self) -> bool {
        if self.id().is_none() {
            return self.node_count() > 0 && self.result_counts.successes == 0;
        }

        let records = self.records();
        let mut asked = records.iter().filter(|record| record.progress != Progress::Skipped).peekable();
        asked.peek().is_some() && asked.all(|record| record.progress != Progress::Replied)
    }

    /// Returns whether a node's reply stream is still open, or has ended normally. Such a stream can have errors
    /// too, for replies that were rejected or could not be decoded.
    pub(in crate::call) fn has_unbroken_stream(&self) -> bool {
        let has_ended = |record: &Record| record.progress == Progress::Replied;
        self.kind == Kind::Streaming
            && match &self.phase {
                Phase::Closed(summary) => summary.records.iter().any(has_ended),
                _ => self.has_unfinished_requests() || self.records().iter().any(has_ended),
            }
    }

    /// Records the outcome of a call that has failed as a whole.
    pub(in crate::call) fn record_failure(&mut self, kind: QuorumErrorKind) {
        let outcome = if self.was_refused_as_overloaded() { CallOutcome::Overloaded } else { kind.into() };
        self.record_outcome(outcome);
    }

    /// Ends a call whose errors will be reported, and returns its unread replies.
    pub(in crate::call) fn close_and_take_unread(&mut self) -> UnreadReplies {
        let Some(id) = self.id() else { return UnreadReplies::default() };

        if !self.is_uncancellable {
            // Withdraw before removing the entry, so that a request reported as unsent cannot be sent later.
            for target in queued_targets(&self.records()) {
                self.node(target).channel().withdraw(id, self.queue_place(target));
            }
        }

        self.remove_entry(id, Removal::Close)
    }

    /// Removes the call's entry, and settles its requests. Returns the unread replies for [`Removal::Close`],
    /// and none otherwise.
    fn remove_entry(&mut self, id: MessageId, removal: Removal) -> UnreadReplies {
        let mut unread = UnreadReplies::default();
        let before_removal = |entry: &mut Entry| {
            if removal == Removal::Close {
                unread.replies = entry.take_replies();
                unread.replaced_count = entry.take_replaced_count();
            } else if self.has_all_replies(entry) {
                return (entry.last_answer, None);
            }

            let requests = self.take_unsettled_requests(id, entry, removal);
            (entry.last_answer, Some(requests))
        };

        let removed = self.targets.pool().and_then(|pool| pool.pending().end(id, before_removal));
        debug_assert!(removed.is_some(), "a call's entry should only be removed by its own flight");
        self.phase = Phase::Finished;

        match removed {
            Some((last_answer, Some(requests))) => self.settle(id, requests, last_answer, removal),
            Some((last_answer, None)) => {
                for &target in &self.unasked_targets {
                    self.count_missed(target, Progress::Undelivered);
                }
                self.report_end_to_admission(last_answer, true);
            }
            None => {}
        }
        unread
    }

    /// Returns whether the call ends as a success. Valid only while the call has its entry.
    fn ends_as_success(&self) -> bool {
        matches!(self.phase, Phase::Succeeded(_)) || self.is_uncancellable
    }

    /// Returns whether the call can end on the fast path, without copying its records. This requires that
    /// every node that was asked has replied, and that the call either succeeded or asked all of its nodes.
    #[inline]
    fn has_all_replies(&self, entry: &Entry) -> bool {
        self.kind == Kind::Unary
            && (self.ends_as_success() || self.unasked_targets.is_empty())
            && entry.count_without_reply() == self.unasked_targets.len()
    }

    /// Determines how the call ends, and copies its records. This runs under the entry's lock.
    #[inline]
    fn take_unsettled_requests(
        &self,
        id: MessageId,
        entry: &mut Entry,
        removal: Removal,
    ) -> UnsettledRequests {
        let ending = if !self.ends_as_success() {
            Ending::failure(self.kind, entry.is_staged())
        } else if self.has_hedged {
            Ending::CancellingSuccess
        } else {
            Ending::success(self.kind, entry.is_staged())
        };
        let call = EndedCall {
            ending,
            is_upload: self.kind == Kind::Upload,
            has_withdrawn: removal == Removal::Close && !self.is_uncancellable,
            is_mailbox_overrun: entry.is_mailbox_overrun(),
        };

        if entry.is_staged() {
            entry.record_unanswered_latencies(Instant::now());
        } else if ending == Ending::Success {
            // Move the records while holding the entry's lock, so that a concurrent reply always finds its
            // record in either the entry or the node's ledger.
            self.move_stragglers_to_ledgers(id, call, entry.records());
        }

        UnsettledRequests { call, records: Records::from(entry.records()) }
    }

    /// Moves the unanswered requests to their nodes' ledgers, which track whether they are answered after the
    /// call has ended.
    fn move_stragglers_to_ledgers(&self, id: MessageId, call: EndedCall, records: &[Record]) {
        for (node, record) in self.targets.iter().zip(records) {
            let sent_on_stream = match call.disposition(record.progress).action {
                Action::Track(epoch) => Some(epoch),
                Action::Detach => None,
                _ => continue,
            };

            let channel = node.channel();
            let straggler = Straggler {
                channel: channel.ordinal(),
                sent_on_stream,
                deadline: self.deadline(),
                is_one_way: self.kind == Kind::OneWay,
            };
            channel.endpoint().ledger().insert(id, straggler, Instant::now);
        }
    }

    /// Carries out each request's disposition, and keeps the records if they may still be needed.
    #[inline]
    fn settle(
        &mut self,
        id: MessageId,
        requests: UnsettledRequests,
        last_answer: Option<LastAnswer>,
        removal: Removal,
    ) {
        let UnsettledRequests { call, records } = requests;

        let has_failed = matches!(call.ending, Ending::Failure { .. });
        let is_complete = !has_failed || records.iter().all(|record| !record.progress.is_unfinished());
        self.report_end_to_admission(last_answer, is_complete);

        let reason =
            if self.has_hedged && !has_failed { CancelReason::Superseded } else { CancelReason::Abandoned };
        for (target, progress) in progress_by_target(&records) {
            let disposition = call.disposition(progress);
            self.carry_out(id, target, disposition.action, reason);
            if disposition.is_missed {
                self.count_missed(target, progress);
            }
        }

        let counts_missed_on_success =
            matches!(call.ending, Ending::Failure { counts_missed_on_success: true });
        let may_count_missed_later =
            counts_missed_on_success && records.iter().any(|record| record.progress != Progress::Replied);
        // A stream's outcome is recorded from these records once the caller has read to its end.
        let has_stream_ended =
            self.kind == Kind::Streaming && records.iter().all(|record| !record.progress.is_unfinished());
        if removal == Removal::Close || may_count_missed_later || has_stream_ended {
            self.phase = Phase::Closed(Box::new(FinalRecords { records, counts_missed_on_success }));
        }
    }

    /// Performs an action, except for the move to the ledger, which was made under the entry's lock.
    #[inline]
    fn carry_out(&mut self, id: MessageId, target: Target, action: Action, reason: CancelReason) {
        let channel = self.node(target).channel();
        match action {
            Action::Nothing => {}
            Action::Detach => {
                self.detach_request(id, target, Awaits::NoLonger);
                self.detach_upload(id, target);
            }
            Action::Track(_) | Action::LeaveRunning => self.detach_upload(id, target),
            Action::Withdraw => _ = channel.withdraw(id, self.queue_place(target)),
            Action::WithdrawOrCancel => channel.withdraw_or_cancel(id, self.queue_place(target)),
            Action::Cancel => channel.cancel_because(id, reason),
            Action::RemoveUploadLane => channel.uploads().remove(id),
        }
    }

    /// Records that a node has missed a successful or uncancellable call.
    fn count_missed(&self, target: Target, progress: Progress) {
        self.node(target)
            .channel()
            .record_missed(&format_args!("the call ended while the request was {progress:?}"));
    }

    fn detach_request(&mut self, id: MessageId, target: Target, awaits: Awaits) {
        let unsent = UnsentRequest {
            id,
            place: self.queue_place(target),
            awaits,
            call_needs_node: false,
            started: self.started,
        };
        let work = if self.is_uncancellable { UnsentWork::Uncancellable } else { UnsentWork::Request };
        self.detach(target, work(unsent));
    }

    fn detach_upload(&mut self, id: MessageId, target: Target) {
        if self.kind == Kind::Upload {
            self.detach(target, UnsentWork::Upload(id));
        }
    }

    fn detach(&mut self, target: Target, work: UnsentWork) {
        let node = self.targets.get(target.index());
        PendingDetach::detach_or_block(&mut self.pending_detach, node, work, self.expiry.deadline);
    }

    /// Takes an error for each node that had not answered when the call was
    /// [closed](Self::close_and_take_unread). `kind` is the reason for closing it. A node that was waiting
    /// for a retry reports its previous failure, which `last_fault` looks up.
    pub(in crate::call) fn take_unanswered_errors(
        &mut self,
        kind: &NodeErrorKind,
        last_fault: &dyn Fn(Target) -> Option<Fault>,
    ) -> Vec<(Target, NodeError)> {
        let mut errors = self.take_errors_of_unasked_nodes();
        let Phase::Closed(summary) = &mut self.phase else { return errors };

        // Mark the unfinished records as failed, so that each node's error is taken only once.
        let records = Records::from(&summary.records[..]);
        for record in summary.records.iter_mut().filter(|record| record.progress.is_unfinished()) {
            record.progress = Progress::Failed;
        }

        for (index, record) in records.iter().enumerate() {
            let target = Target::at(index);
            let mut fault = match record.progress {
                Progress::Held => last_fault(target).unwrap_or(Fault::unsent(NodeErrorKind::Cancelled, None)),
                // An uncancellable call's request stays queued, so it may still reach the node.
                Progress::Queued => self.unanswered_fault(target, kind, self.is_uncancellable),
                Progress::Sent(_) => self.unanswered_fault(target, kind, true),
                Progress::Replied | Progress::Failed | Progress::Undelivered | Progress::Skipped => continue,
            };
            record.mark_ambiguous_if_in_doubt(&mut fault);
            errors.push((target, self.node_error(target, fault)));
        }

        #[cfg(feature = "testing")]
        for (target, error) in &mut errors {
            self.attach_request(*target, error);
        }
        errors
    }

    /// Builds the fault for a request that was in flight when its call ended, using the most helpful known
    /// cause.
    fn unanswered_fault(&self, target: Target, kind: &NodeErrorKind, was_sent: bool) -> Fault {
        let channel = self.node(target).channel();
        let disconnect_cause = channel.disconnect_cause();
        let (kind, source) = match kind {
            NodeErrorKind::DeadlineExceeded => {
                channel.counters().record_failure(kind.clone());
                (kind.clone(), handling::likely_timeout_cause(channel).or(disconnect_cause))
            }
            // If the request was never sent because the node is down, report `Unavailable`, which is more
            // useful than `Cancelled`.
            NodeErrorKind::Cancelled if !was_sent && disconnect_cause.is_some() => {
                (NodeErrorKind::Unavailable, disconnect_cause)
            }
            _ => (kind.clone(), None),
        };

        let time_limit =
            if self.is_near_or_past_deadline() { TimeLimit::Call } else { TimeLimit::OtherAttempts };
        Fault { sent: was_sent, time_limit, ..Fault::unsent(kind, source) }
    }
}

impl Drop for Flight {
    #[inline]
    fn drop(&mut self) {
        if self.id().is_some() || self.telemetry.is_some() || self.admission_ticket.is_some() {
            self.end_on_drop();
        }
    }
}

fn progress_by_target(records: &[Record]) -> impl Iterator<Item = (Target, Progress)> {
    Target::all(records.len()).zip(records.iter().map(|record| record.progress))
}

fn queued_targets(records: &[Record]) -> impl Iterator<Item = Target> {
    progress_by_target(records)
        .filter(|(_, progress)| *progress == Progress::Queued)
        .map(|(target, _)| target)
}

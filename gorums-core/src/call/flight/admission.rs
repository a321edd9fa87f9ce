//! Registers a new call in the call table, unless [admission control](crate::overload::admission) rejects it.

use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::{Instant, sleep};

use super::{CLOCK_TOLERANCE, Flight, Kind, Phase, Refusal};
use crate::call::stage::{current_failover_rank, is_usable};
use crate::error::NodeErrorKind;
use crate::link::calls::entry::{Entry, LastAnswer, Mode};
use crate::link::channel::quorum_load;
use crate::link::endpoint::roster::Roster;
use crate::link::ids::Target;
use crate::link::node::Node;
use crate::link::node::members::Members;
use crate::link::pool::Pool;
use crate::overload::admission::{CallEnding, Candidate, Ticket};
use crate::util::alarm::earlier;
use crate::util::outlined::Outlined;

impl Flight {
    /// Registers the call in the call table, unless the nodes are overloaded or the table is full.
    /// `fallbacks` is set for a failover, and `init_entry` initializes the new entry.
    #[inline]
    pub(in crate::call) fn register_or_refuse(
        &mut self,
        mode: Mode,
        is_essential: bool,
        fallbacks: Option<&Members>,
        init_entry: &dyn Fn(&mut Entry),
    ) {
        let roster = self.targets.roster();
        let now = self.started;
        let deadline = self.deadline();
        let Some(pool) = self.targets.pool() else { return };

        if let (Some(roster), Some(deadline)) = (&roster, deadline)
            && self.is_subject_to_admission(pool)
        {
            let mut call = self.candidate(&mode, deadline, is_essential);
            let measured = match fallbacks {
                Some(fallbacks) => self.prepare_admission_of_failover(&mut call, fallbacks),
                None => roster,
            };

            let ticket = measured.admit(&pool.admission_gates, &call);
            if self.admission_ticket.insert(ticket).is_refused() {
                self.targets.iter().for_each(|node| node.counters().record_refusal());
                return self.refuse(NodeErrorKind::Overloaded, Some(Ticket::rejection_delay(deadline - now)));
            }
        }

        let registered = pool.pending().register(|entry| {
            entry.begin(roster, mode, now);
            entry.set_deadline(deadline);
            init_entry(entry);
        });
        #[cfg(feature = "testing")]
        {
            self.registered_id = registered;
        }

        match registered {
            Some(id) => self.phase = Phase::Running(id),
            None => self.refuse(NodeErrorKind::QueueFull, None),
        }
    }

    fn is_subject_to_admission(&self, pool: &Pool) -> bool {
        match self.kind {
            Kind::Unary => pool.options().admission_control,
            // The duration of these calls depends on their size or on the caller, so it does not indicate
            // overload.
            Kind::Streaming | Kind::Upload | Kind::OneWay => false,
        }
    }

    /// Describes the call to admission control.
    #[inline]
    fn candidate(&self, mode: &Mode, deadline: Instant, is_essential: bool) -> Candidate {
        // The quorum size is known only for rules that count replies. For other rules, assume that one node
        // is enough.
        let needed = if let Mode::Counted(tally) = mode { tally.needed() } else { 1 };

        let method = self.method;
        let channels = self.targets.iter().map(|node| &**node.channel());
        let reported = quorum_load(channels, Some(method), needed);
        Candidate { method, now: self.started, deadline, reported, is_bound_by_target: true, is_essential }
    }

    /// Adjusts the description of a failover, and returns the nodes whose other calls it is measured with.
    #[inline(never)]
    fn prepare_admission_of_failover<'a>(
        &'a self,
        call: &mut Candidate,
        fallbacks: &'a Members,
    ) -> &'a Roster {
        let first = self.targets.get(0).channel();
        if call.reported.latency_target.is_none() {
            return if fallbacks.nodes().is_empty() { first.roster() } else { fallbacks.roster() };
        }

        if self.node_count() > 1 {
            call.reported.queue_delay = self.queue_delay_of_failover();
        }

        // If the first node hangs, the calls that wait for it must not count as a queue for those that begin at
        // other nodes.
        first.roster()
    }

    /// Returns the shortest reported wait among the nodes at which a failover may end.
    ///
    /// The call is not expected to get past a node that answered its latest request. A few failures do not rule a
    /// node out, because they may be due to the requests. If they did, the next node's report could reject the
    /// very calls that would show the node to be healthy.
    fn queue_delay_of_failover(&self) -> Duration {
        let usable = || self.targets.iter().filter(|node| is_usable(node));
        let wait_at = |node: &Node| node.channel().expected_reply_delay(Some(self.method));

        let mut shortest = None;
        for node in usable() {
            let rank = current_failover_rank(node, self.method);
            if !rank.is_failing {
                shortest = earlier(shortest, Some(wait_at(node)));
            }
            if !rank.has_streak {
                break;
            }
        }

        // An overload can make all nodes fail. A node that fails without reporting a wait is broken instead.
        shortest.or_else(|| usable().map(wait_at).filter(|wait| !wait.is_zero()).min()).unwrap_or_default()
    }

    /// Rejects the call, failing it on every node. If `error_delay` is set, the error is reported after that
    /// delay.
    #[cold]
    pub(in crate::call) fn refuse(&mut self, kind: NodeErrorKind, error_delay: Option<Duration>) {
        // A timer needs a Tokio runtime, but `send()` may be called outside of one. In that case, skip the
        // delay.
        let error_delay = error_delay.filter(|_| tokio::runtime::Handle::try_current().is_ok());

        self.unasked_targets.reserve(self.node_count());
        Target::all(self.node_count()).for_each(|target| self.unasked_targets.push(target));
        self.phase = Phase::Refused(Box::new(Refusal {
            error_kind: kind,
            error_delay: Outlined::new(error_delay.map(sleep).map(Box::pin)),
            missed_on_success: SmallVec::new(),
        }));
    }

    /// Records which nodes would have received a rejected call's request. They count as having missed the
    /// call if it is detached or uncancellable.
    #[cold]
    pub(in crate::call) fn set_recipients_of_refused(&mut self, is_recipient: &dyn Fn(Target) -> bool) {
        if let Phase::Refused(refusal) = &mut self.phase
            && self.kind.reaches_stragglers_after_success()
        {
            for index in 0..self.targets.len() {
                if is_recipient(Target::at(index)) {
                    refusal.missed_on_success.push(index);
                }
            }
        }

        if self.is_uncancellable {
            self.count_recipients_of_refused_as_missed();
        }
    }

    /// Tells admission control when the request that `target` has answered was sent.
    pub(in crate::call) fn report_answer_to_admission(&mut self, target: Target) {
        if self.admission_ticket.as_ref().is_some_and(Ticket::has_latency_target)
            && let Some((sent_at, is_staged)) =
                self.with_entry(|entry| (entry.request_started_at(target), entry.is_staged()))
            && let Some(ticket) = &mut self.admission_ticket
        {
            // Before a retry, the call has waited in the very queue that is being measured.
            ticket.record_answer(sent_at, if is_staged { sent_at - self.started } else { Duration::ZERO });
        }
    }

    /// Reports the end of the call to admission control. `is_complete` is false if the call ended while it
    /// still needed replies.
    #[inline(always)]
    pub(super) fn report_end_to_admission(&mut self, last_answer: Option<LastAnswer>, is_complete: bool) {
        let Some(ticket) = self.admission_ticket.take() else { return };
        let Some(deadline) = self.deadline() else { return };

        let default_ending = last_answer
            .map_or(CallEnding::Unrelated, |answer| CallEnding::Answered(answer.arrived_at, answer.error));
        if is_complete && self.result_counts.successes > 0 {
            return ticket.end(default_ending, deadline);
        }

        let now = Instant::now();
        let ending = if now + CLOCK_TOLERANCE >= deadline {
            CallEnding::Unanswered(deadline)
        } else if !is_complete && self.success_and_failure_counts() == (0, 0) {
            CallEnding::Unanswered(now)
        } else {
            default_ending
        };
        ticket.end(ending, deadline);
    }

    /// Reports the end of the call to admission control when its grace period begins. The call waits for further
    /// replies by choice, so that time says nothing about the load.
    pub(in crate::call) fn report_grace_period_to_admission(&mut self) {
        if self.admission_ticket.is_some() {
            let last_answer = self.with_entry(|entry| entry.last_answer).flatten();
            self.report_end_to_admission(last_answer, true);
        }
    }

    /// Returns whether admission control allows a retry at this node. Under overload, the retry is charged to
    /// the retry budget.
    pub(in crate::call) fn try_take_retry_token(&self, target: Target) -> bool {
        self.admission_ticket.as_ref().is_none_or(|ticket| {
            ticket.try_take_retry_token(self.node(target).channel().reports_queue_delay())
        })
    }
}

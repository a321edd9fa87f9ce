//! Applies admission control to an [`Each`](crate::Each) as a whole. Once it is admitted, the calls inside
//! its function are never rejected.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::id::NodeId;
use crate::link::channel::{Channel, quorum_load};
use crate::link::node::members::Members;
use crate::overload::admission::{CallEnding, Candidate, Ticket};
use crate::quorum::tally::Quorum;

/// A callback that records, for admission control, which method called by the user's function is overloaded.
pub(super) type NestedMethodRecorder = Arc<dyn Fn(&'static str) + Send + Sync>;

/// The admission control state of one `each` call on a configuration.
pub(crate) struct Admission {
    members: Arc<Members>,
    pub(super) is_essential: bool,
    /// The call's admission ticket and deadline. Taken when the call succeeds or fails.
    ticket_and_deadline: Option<(Ticket, Instant)>,
    /// Set once the call is admitted.
    pub(super) nested_method_recorder: Option<NestedMethodRecorder>,
}

impl Admission {
    pub(crate) fn new(members: Arc<Members>) -> Self {
        let is_essential = members.call_options().and_then(|options| options.essential).unwrap_or(false);
        Self { members, is_essential, ticket_and_deadline: None, nested_method_recorder: None }
    }

    /// Returns the members that count towards the call's quorum, but on which its function does not run.
    pub(super) fn absent(&self) -> &[NodeId] {
        self.members.absent()
    }

    /// Admits or rejects a call that starts `now`. Returns `None` if the call is admitted, or the delay
    /// before its error if it is rejected. The type name of the user's function serves as the method name.
    pub(super) fn admit_or_rejection_delay(
        &mut self,
        function_type_name: &'static str,
        quorum: Option<Quorum>,
        now: Instant,
        deadline: Option<Instant>,
    ) -> Option<Duration> {
        let pool = self.members.pool();
        let nodes = self.members.nodes();
        let roster = self.members.roster();

        let Some(deadline) = deadline.filter(|_| pool.options().admission_control) else {
            self.nested_method_recorder = Some(Arc::new(|_| {}));
            return None;
        };

        let needed = quorum.map_or(1, |quorum| quorum.needed(nodes.len()));
        let channels = nodes.iter().map(|node| &**node.channel());
        // Looking up the method takes a lock, so do it only if the reports can affect the decision.
        let nested_method = channels
            .clone()
            .any(Channel::affects_admission)
            .then(|| roster.overloaded_nested_method(&pool.admission_gates, function_type_name));
        let reported = nested_method.map_or_default(|method| quorum_load(channels, method, needed));

        let call = Candidate {
            method: function_type_name,
            now,
            deadline,
            reported,
            is_bound_by_target: false,
            is_essential: self.is_essential,
        };
        let ticket = roster.admit(&pool.admission_gates, &call);
        if ticket.is_refused() {
            for node in nodes {
                node.counters().record_refusal();
            }
            return Some(Ticket::rejection_delay(deadline - now));
        }

        self.nested_method_recorder = Some(Arc::new(ticket.nested_method_recorder()));
        self.ticket_and_deadline = Some((ticket, deadline));
        None
    }

    /// Returns whether admission control allows a retry at this node. Under overload, the retry is charged to
    /// the retry budget.
    pub(super) fn try_take_retry_token(&self, target: usize) -> bool {
        let reports_delay = self.members.nodes()[target].channel().reports_queue_delay();
        self.ticket_and_deadline.as_ref().is_none_or(|(ticket, _)| ticket.try_take_retry_token(reports_delay))
    }

    /// Reports the call's success or failure to admission control. Only the first report counts.
    pub(super) fn record_call_end(&mut self, has_succeeded: bool) {
        let Some((ticket, deadline)) = self.ticket_and_deadline.take() else { return };

        let now = Instant::now();
        let ending = if has_succeeded {
            CallEnding::Answered(now, None)
        } else if now >= deadline {
            CallEnding::Unanswered(deadline)
        } else {
            CallEnding::Unrelated
        };
        ticket.end(ending, deadline);
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some((ticket, deadline)) = self.ticket_and_deadline.take() {
            ticket.end(CallEnding::Unanswered(Instant::now()), deadline);
        }
    }
}

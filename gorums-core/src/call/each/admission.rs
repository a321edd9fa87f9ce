//! Admits an [`Each`](crate::Each) as a whole. The calls that its function makes are then never refused.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::essential;
use crate::link::admission::{Candidate, Ending, Ticket};
use crate::link::channel::quorum_wait;
use crate::link::members::Members;
use crate::quorum::tally::Quorum;

/// The part of an `each` on a configuration in admission control.
pub(crate) struct Admission {
    members: Arc<Members>,
    /// The name of the function's type, which stands in for a method.
    name: &'static str,
    pub(super) is_essential: bool,
    /// The decision and the deadline, until the call is decided.
    ticket: Option<(Ticket, Instant)>,
    /// Tells the gate which overloaded method the function calls. Set once the call is admitted.
    recorder: Option<Arc<dyn Fn(&'static str) + Send + Sync>>,
}

impl Admission {
    pub(crate) fn new(members: Arc<Members>, name: &'static str) -> Self {
        let is_essential = members.call_options().and_then(|options| options.essential).unwrap_or(false);
        Self { members, name, is_essential, ticket: None, recorder: None }
    }

    /// Decides on a call that starts `now`. If it is refused, returns how long it waits for its error.
    pub(super) fn refuses(
        &mut self,
        quorum: Option<Quorum>,
        now: Instant,
        deadline: Option<Instant>,
    ) -> Option<Duration> {
        let (pool, nodes, roster) = (self.members.pool(), self.members.nodes(), self.members.roster());
        let Some(deadline) = deadline.filter(|_| pool.options().admission_control) else {
            self.recorder = Some(Arc::new(|_| {}));
            return None;
        };
        let needed = quorum.map_or(1, |quorum| quorum.needed(nodes.len()));
        let channels = nodes.iter().map(|node| &**node.channel());
        let reported_wait = quorum_wait(channels, roster.inner_method(&pool.gates, self.name), needed);
        let (method, is_essential) = (self.name, self.is_essential);
        let call = Candidate { method, now, deadline, reported_wait, is_essential };
        let ticket = roster.admit(&pool.gates, &call);
        if ticket.is_refused() {
            for node in nodes {
                node.counters().refused();
            }
            return Some(Ticket::error_delay(deadline - now));
        }
        self.recorder = Some(Arc::new(ticket.inner_method_recorder()));
        self.ticket = Some((ticket, deadline));
        None
    }

    /// Starts the function for one node, with its calls marked as essential.
    pub(super) fn run<T: 'static>(
        &self,
        start: impl FnOnce() -> BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        let Some(recorder) = self.recorder.clone() else { return start() };
        let record = move |method| recorder(method);
        let running = essential::within(&record, start);
        Box::pin(essential::scope(record, running))
    }

    /// Takes a retry for the node with this index from the budget.
    pub(super) fn take_retry(&self, target: usize) -> bool {
        let reports_wait = self.members.nodes()[target].channel().reports_wait();
        self.ticket.as_ref().is_none_or(|(ticket, _)| ticket.take_retry(reports_wait))
    }

    /// Reports that the call has succeeded or failed. Only the first report counts.
    pub(super) fn end(&mut self, has_succeeded: bool) {
        let (Some((ticket, deadline)), now) = (self.ticket.take(), Instant::now()) else { return };
        let ending = if has_succeeded {
            Ending::Answered(now)
        } else if now >= deadline {
            Ending::Unanswered(deadline)
        } else {
            Ending::Unrelated
        };
        ticket.end(ending, deadline);
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some((ticket, deadline)) = self.ticket.take() {
            ticket.end(Ending::Unanswered(Instant::now()), deadline);
        }
    }
}

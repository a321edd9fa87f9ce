//! Runs the function of a call for its nodes: in stages, again after failures, and on after the call has succeeded.

use std::collections::VecDeque;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::task::coop::poll_proceed;
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tracing::Instrument;

use crate::backlog::Detach;
use crate::call::decision::{NodeResult, Results};
use crate::call::detach::RoomWait;
use crate::call::each::Function;
use crate::call::each::admission::Admission;
use crate::call::each::peer::{Peer, StragglerPermit};
use crate::call::expiry::Expiry;
use crate::call::stage::{Selection, Stage, WouldDecide};
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumError, QuorumErrorKind};
use crate::id::NodeId;
use crate::link::calls::handling;
use crate::link::calls::options::Retry;
use crate::quorum::function::NodeReply;
use crate::quorum::tally::Quorum;

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) timeout: Option<Duration>,
    pub(super) retry: Option<Retry>,
    pub(super) stage: Option<Stage>,
    pub(super) max_stragglers: usize,
    pub(super) short_pauses: bool,
}

/// One running `each` call, which runs the user's function for each node. Nodes are identified by their index.
pub(crate) struct Run<'a, T: 'static> {
    function: Function<'a, T, Fault>,
    options: Options,
    pub(super) node_ids: Vec<NodeId>,
    nodes: Vec<NodeRun>,
    running_attempts: FuturesUnordered<Attempt<T>>,
    /// The pauses before retries. Each yields the index of the node to ask again.
    retry_delays: FuturesUnordered<BoxFuture<'static, usize>>,
    /// For a staged call with nodes left to ask: which nodes come next, and the timer after which all of them are
    /// asked.
    selection_and_stage_timer: Option<(Selection, Pin<Box<Sleep>>)>,
    started: Instant,
    expiry: Expiry,
    /// Set once the successful call has had to wait for room for its stragglers.
    room_wait: Option<RoomWait>,
    /// Node errors that the caller has not seen yet. They are yielded before any other result.
    pub(super) unreported_errors: VecDeque<NodeError>,
    successes: usize,
    failures: usize,
    /// Why the call fails, if it ends without a result.
    failure_kind: QuorumErrorKind,
    has_succeeded: bool,
    admission: Option<Admission>,
    /// Set if the call was refused as overloaded: the pause before its error.
    refusal_delay: Option<Pin<Box<Sleep>>>,
    jitter_rng: fastrand::Rng,
}

/// The state of the function for one node.
struct NodeRun {
    peer: Peer,
    state: State,
    attempt_count: u32,
    straggler_permit: Option<StragglerPermit>,
    #[cfg(feature = "testing")]
    requests: crate::call::blame::FunctionRequests,
}

enum State {
    Unasked,
    /// An attempt has been running since this time.
    Running(Instant),
    /// The last attempt failed with this error, and the retry is not due yet.
    Paused(NodeError),
    Succeeded,
    Failed,
}

struct Attempt<T> {
    node_index: usize,
    future: BoxFuture<'static, Result<T, Fault>>,
}

impl<T> Future for Attempt<T> {
    type Output = (usize, Result<T, Fault>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.future.poll_unpin(cx).map(|result| (self.node_index, result))
    }
}

impl<'a, T> Run<'a, T> {
    pub(super) fn new(
        peers: Vec<Peer>,
        function: Function<'a, T, Fault>,
        options: Options,
        admission: Option<Admission>,
    ) -> Self {
        let seed = match peers.first() {
            Some(Peer::Node(node)) => node.channel().pool().options().jitter_seed,
            _ => None,
        };
        let target = |peer| NodeRun {
            peer,
            state: State::Unasked,
            attempt_count: 0,
            straggler_permit: None,
            #[cfg(feature = "testing")]
            requests: crate::call::blame::FunctionRequests::default(),
        };
        Self {
            function,
            options: Options { retry: options.retry.filter(|_| options.stage.is_none()), ..options },
            node_ids: peers.iter().map(Peer::id).collect(),
            nodes: peers.into_iter().map(target).collect(),
            running_attempts: FuturesUnordered::new(),
            retry_delays: FuturesUnordered::new(),
            selection_and_stage_timer: None,
            started: Instant::now(),
            expiry: Expiry::default(),
            room_wait: None,
            unreported_errors: VecDeque::new(),
            successes: 0,
            failures: 0,
            failure_kind: QuorumErrorKind::Incomplete,
            has_succeeded: false,
            admission,
            refusal_delay: None,
            jitter_rng: seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed),
        }
    }

    /// Starts the function for all nodes, or for the first stage. `quorum` is set if the rule only counts successes.
    pub(crate) fn start(&mut self, quorum: Option<Quorum>, rule: WouldDecide<'_>) {
        self.started = Instant::now();
        self.expiry =
            Expiry::new(self.options.timeout.and_then(|timeout| self.started.checked_add(timeout)), true);
        let (now, deadline) = (self.started, self.deadline());
        if let Some(pause) = self
            .admission
            .as_mut()
            .and_then(|admission| admission.admit_or_refusal_delay(quorum, now, deadline))
        {
            self.refusal_delay = Some(Box::pin(sleep(pause)));
            return;
        }
        let left = deadline.map(|deadline| deadline - now);
        let Some(stage) = self.options.stage else {
            return (0..self.nodes.len()).for_each(|target| self.start_attempt(target));
        };
        let ranks: Vec<_> = self.nodes.iter().map(|target| target.peer.rank()).collect();
        let (selection, delay) = stage.select_first_stage(&self.node_ids, &ranks, |_| true, (quorum, rule));
        self.selection_and_stage_timer =
            Some((selection, Box::pin(sleep(left.map_or(delay, |left| delay.min(left / 2))))));
    }

    /// The order key of the calls that the functions make on their nodes.
    pub(crate) fn order_key(&self) -> u8 {
        match self.nodes.first() {
            Some(NodeRun { peer: Peer::Node(node), .. }) => node.channel().order_key(),
            _ => 0,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.expiry.deadline
    }

    /// Calls the user's function for one node, and adds its future to the running attempts.
    fn start_attempt(&mut self, target: usize) {
        let (now, NodeRun { peer, state, attempt_count: attempts, .. }) =
            (Instant::now(), &mut self.nodes[target]);
        (*state, *attempts) = (State::Running(now), attempts.saturating_add(1));
        let limit = self.options.retry.and_then(|retry| retry.attempt_deadline(now));
        let mut start = || handling::detach_from_handler(|| (self.function)(target));
        let running = match &self.admission {
            Some(admission) => admission.run_as_essential(start),
            None => start(),
        };
        let peer = peer.clone();
        #[cfg(feature = "testing")]
        let running = Box::pin(self.nodes[target].requests.collect(running));
        let running = Box::pin(async move {
            let result = run_until_deadline(limit, running).await;
            peer.record_client_result(result.as_ref().err(), now.elapsed());
            result
        });
        self.running_attempts.push(Attempt { node_index: target, future: running });
    }

    /// Begins the retries and stages that are due.
    fn start_due_attempts(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(target)) = self.retry_delays.poll_next_unpin(cx) {
            self.start_attempt(target);
        }
        let Some((mut selection, mut delay)) = self.selection_and_stage_timer.take() else { return };
        if delay.poll_unpin(cx).is_ready() {
            selection.raise_wanted_node_count(usize::MAX);
        }
        selection
            .take_nodes_to_ask((self.successes, self.failures))
            .iter()
            .for_each(|target| self.start_attempt(*target));
        self.selection_and_stage_timer = (selection.unasked_count() > 0).then_some((selection, delay));
    }

    /// Polls for the next node whose result is final, after any retries. Returns `None` when all nodes have been
    /// reported.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<NodeReply<T>>> {
        loop {
            if let Some(error) = self.unreported_errors.pop_front() {
                return Poll::Ready(Some(NodeReply { node: error.node(), result: Err(error) }));
            }
            if self.successes + self.failures == self.nodes.len() {
                return Poll::Ready(None);
            }
            if self.deadline().is_none_or(|deadline| Instant::now() < deadline) {
                self.start_due_attempts(cx);
            }
            if let Poll::Ready(Some((target, result))) = self.running_attempts.poll_next_unpin(cx) {
                if let Some(result) = self.record_attempt_result(target, result) {
                    return Poll::Ready(Some(NodeReply { node: self.node_ids[target], result }));
                }
            } else if let Some(pause) = &mut self.refusal_delay {
                ready!(pause.poll_unpin(cx));
                self.fail_unfinished_nodes(&NodeErrorKind::Overloaded);
            } else {
                self.failure_kind = ready!(self.expiry.poll(None, cx));
                self.fail_unfinished_nodes(&self.failure_kind.given(&[]).1);
            }
        }
    }

    /// Records the result of an attempt. Returns the node's final result, or `None` if a retry was scheduled.
    fn record_attempt_result(
        &mut self,
        target: usize,
        result: Result<T, Fault>,
    ) -> Option<Result<T, NodeError>> {
        let NodeRun {
            peer,
            state,
            attempt_count: attempts,
            straggler_permit: permit,
            #[cfg(feature = "testing")]
            requests,
        } = &mut self.nodes[target];
        let result = result.map_err(|fault| peer.node_error(fault));
        #[cfg(feature = "testing")]
        let result = result.map_err(|error| requests.attach_to(error));
        permit.take().into_iter().for_each(|permit| permit.finish(result.is_ok()));
        match (&result, self.options.retry) {
            (Ok(_), _) => (*state, self.successes) = (State::Succeeded, self.successes + 1),
            (Err(error), Some(retry))
                if retry.wants_retry(error, *attempts)
                    && self
                        .admission
                        .as_ref()
                        .is_none_or(|admission| admission.try_take_retry_token(target)) =>
            {
                *state = State::Paused(error.clone());
                self.retry_delays.push(Box::pin(
                    sleep(retry.retry_delay(*attempts, self.jitter_rng.f64())).map(move |()| target),
                ));
                return None;
            }
            (Err(_), _) => (*state, self.failures) = (State::Failed, self.failures + 1),
        }
        Some(result)
    }

    /// Drops the running functions, and fails each node without a result with an error of this kind.
    fn fail_unfinished_nodes(&mut self, kind: &NodeErrorKind) {
        self.running_attempts.clear();
        self.retry_delays.clear();
        self.expiry.unlink_from_handler();
        for NodeRun {
            peer,
            state,
            straggler_permit: permit,
            #[cfg(feature = "testing")]
            requests,
            ..
        } in &mut self.nodes
        {
            *permit = None;
            let error = match state {
                State::Succeeded | State::Failed => continue,
                State::Unasked if self.refusal_delay.is_some() => {
                    peer.node_error(Fault::unsent(NodeErrorKind::Overloaded, None))
                }
                State::Unasked => peer.node_error(Fault::unsent(NodeErrorKind::Cancelled, None)),
                State::Paused(error) => error.clone(),
                State::Running(since) => {
                    if self.options.stage.is_some() {
                        // Raise the node's latency estimate, or later calls would keep choosing a hung node for their
                        // first stage.
                        peer.counters().record_latency_lower_bound(since.elapsed());
                    }
                    peer.node_error(Fault::sent(kind.clone(), None))
                }
            };
            #[cfg(feature = "testing")]
            let error = requests.attach_to(error);
            self.unreported_errors.push_back(error);
            (*state, self.failures) = (State::Failed, self.failures + 1);
        }
    }

    /// Ends a call that lacks the `needed_successes` successes. Its error names every node that has not succeeded.
    pub(super) fn fail(&mut self, needed_successes: usize) -> QuorumError {
        self.admission.iter_mut().for_each(|admission| admission.record_call_end(false));
        self.fail_unfinished_nodes(&self.failure_kind.given(&[]).1);
        let errors = mem::take(&mut self.unreported_errors).into();
        let error = QuorumError::new(
            self.failure_kind,
            "each",
            (needed_successes, self.successes, self.node_ids.len()),
            errors,
        );
        #[cfg(feature = "testing")]
        crate::call::blame::report_quorum_error(&error);
        error
    }

    /// Marks the call as a success, so that dropping it lets unfinished functions continue in the background. A staged
    /// call cancels them instead.
    pub(crate) fn record_success(&mut self) {
        self.has_succeeded = true;
        self.admission.iter_mut().for_each(|admission| admission.record_call_end(true));
        self.expiry.unlink_from_handler();
    }

    /// Ready when the call may return: each unfinished function was granted a permit to continue in the background, or
    /// its node lags. Keeps polling the functions meanwhile. A staged call is ready at once, because it cancels them
    /// instead.
    pub(crate) fn poll_room_for_stragglers(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.options.stage.is_none() && self.request_permits_and_check_blocked(cx.waker()) {
            if self.poll_next(cx).is_pending() {
                return self.room_wait.get_or_insert_with(|| RoomWait::new(None, false)).poll_over(cx);
            }
        }
        Poll::Ready(())
    }

    /// Requests a permit for each running function. Returns whether the call has to wait for any of the permits.
    fn request_permits_and_check_blocked(&mut self, caller: &Waker) -> bool {
        let mut is_blocked = false;
        for node in self.nodes.iter_mut().filter(|node| matches!(node.state, State::Running(_))) {
            if node.straggler_permit.is_none() {
                node.straggler_permit = node.peer.request_straggler_permit(
                    self.options.max_stragglers,
                    self.options.short_pauses,
                    self.started,
                );
            }
            is_blocked |= node
                .straggler_permit
                .as_ref()
                .is_some_and(|permit| permit.try_detach(caller) == Detach::Blocked);
        }
        is_blocked
    }
}

impl<T> Results<T> for Run<'_, T> {
    fn poll_result(&mut self, _: WouldDecide<'_>, cx: &mut Context<'_>) -> Poll<Option<NodeResult<T>>> {
        self.poll_next(cx).map(|next| next.map(|reply| (reply.node, reply.result)))
    }

    fn replace_failed(&mut self, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Some((selection, _)) = &mut self.selection_and_stage_timer {
            selection.select_minimal_quorum(&self.node_ids, failed, rule);
        }
    }

    fn poll_yield_once(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        poll_proceed(cx).map(|budget| budget.made_progress())
    }

    fn may_get_more_results_in_grace(&mut self) -> bool {
        self.record_success();
        self.successes + self.failures < self.nodes.len() || !self.unreported_errors.is_empty()
    }
}

impl<T> Drop for Run<'_, T> {
    /// If the call has succeeded, spawns a task for each unfinished function whose permit was granted, and counts a
    /// miss for every other node that has not succeeded. A staged call cancels its functions instead.
    fn drop(&mut self) {
        if self.options.stage.is_some() {
            return self.fail_unfinished_nodes(&NodeErrorKind::Cancelled);
        }
        if !self.has_succeeded {
            return;
        }
        self.request_permits_and_check_blocked(Waker::noop());
        let deadline = self.deadline();
        for Attempt { node_index: target, future: running } in mem::take(&mut self.running_attempts) {
            let NodeRun { peer, straggler_permit: permit, .. } = &mut self.nodes[target];
            let permit = permit.take().filter(|permit| permit.try_detach(Waker::noop()) == Detach::Accepted);
            let Some((permit, runtime)) = permit.zip(Handle::try_current().ok()) else {
                peer.record_missed("it has no room for more stragglers");
                continue;
            };
            let (peer, running) = (peer.clone(), run_until_deadline(deadline, running));
            let straggler = async move {
                let has_succeeded = running.await.is_ok();
                permit.finish(has_succeeded);
                if !has_succeeded {
                    peer.record_missed("its straggler failed");
                }
            };
            runtime.spawn(straggler.in_current_span());
        }
        let failed = self.nodes.iter().filter(|node| matches!(node.state, State::Failed | State::Paused(_)));
        failed.for_each(|node| node.peer.record_missed("its function failed"));
    }
}

/// Runs a function, and fails it at the deadline.
async fn run_until_deadline<T>(
    deadline: Option<Instant>,
    running: BoxFuture<'static, Result<T, Fault>>,
) -> Result<T, Fault> {
    let Some(deadline) = deadline else { return running.await };
    timeout_at(deadline, running)
        .await
        .unwrap_or_else(|_| Err(Fault::sent(NodeErrorKind::DeadlineExceeded, None)))
}

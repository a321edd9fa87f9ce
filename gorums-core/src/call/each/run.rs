//! Runs the function of a call for its nodes, whenever the [scheduler](crate::call::scheduler) says so, and collects the results.

mod stragglers;

use std::collections::VecDeque;
use std::mem;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::call::decision::{NodeResult, Results};
use crate::call::detach::RoomWait;
use crate::call::each::admission::Admission;
use crate::call::each::attempt::Attempt;
use crate::call::each::peer::{Peer, StragglerPermit};
use crate::call::each::{Function, Peers};
use crate::call::expiry::Expiry;
use crate::call::scheduler::Scheduler;
use crate::call::stage::{Stage, WouldDecide};
use crate::cooperation::Cooperation;
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumError, QuorumErrorKind};
use crate::id::NodeId;
use crate::link::calls::options::Retry;
use crate::link::channel::Channel;
use crate::outlined::Outlined;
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
    pub(super) node_ids: SmallVec<[NodeId; 5]>,
    nodes: Vec<NodeRun>,
    running_attempts: FuturesUnordered<Attempt<T>>,
    /// Set if the call has stages or retries.
    scheduler: Outlined<Box<Scheduler>>,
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
    /// Set if the call was refused as overloaded: when it reports that.
    refused_until: Option<Instant>,
    pub(super) cooperation: Cooperation,
}

/// The state of the function for one node.
struct NodeRun {
    peer: Peer,
    state: State,
    straggler_permit: Option<StragglerPermit>,
    #[cfg(feature = "testing")]
    requests: crate::call::blame::FunctionRequests,
}

enum State {
    /// The node waits for its first attempt, or for a retry.
    Waiting,
    /// An attempt has been running since this time.
    Running(Instant),
    Succeeded,
    Failed,
}

impl NodeRun {
    fn error(&self, fault: Fault) -> NodeError {
        let error = self.peer.node_error(fault);
        #[cfg(feature = "testing")]
        let error = self.requests.attach_to(error);
        error
    }
}

impl<'a, T> Run<'a, T> {
    pub(super) fn new(
        peers: Peers,
        function: Function<'a, T, Fault>,
        options: Options,
        admission: Option<Admission>,
    ) -> Self {
        let target = |peer| NodeRun {
            peer,
            state: State::Waiting,
            straggler_permit: None,
            #[cfg(feature = "testing")]
            requests: crate::call::blame::FunctionRequests::default(),
        };
        Self {
            function,
            options,
            node_ids: peers.iter().map(Peer::id).collect(),
            nodes: peers.into_iter().map(target).collect(),
            running_attempts: FuturesUnordered::new(),
            scheduler: Outlined::NONE,
            started: Instant::now(),
            expiry: Expiry::default(),
            room_wait: None,
            unreported_errors: VecDeque::new(),
            successes: 0,
            failures: 0,
            failure_kind: QuorumErrorKind::Incomplete,
            has_succeeded: false,
            admission,
            refused_until: None,
            cooperation: Cooperation::default(),
        }
    }

    /// Starts the function for all nodes, or for the first stage. `quorum` is set if the rule only counts successes.
    pub(crate) fn start(&mut self, quorum: Option<Quorum>, rule: WouldDecide<'_>) {
        self.started = Instant::now();
        self.expiry =
            Expiry::new(self.options.timeout.and_then(|timeout| self.started.checked_add(timeout)), true);
        let (now, deadline) = (self.started, self.deadline());
        let admission = self.admission.as_mut();
        if let Some(pause) =
            admission.and_then(|admission| admission.admit_or_refusal_delay(quorum, now, deadline))
        {
            self.refused_until = Some(now + pause);
        } else if let Some(stage) = self.options.stage {
            let ranks: Vec<_> = self.nodes.iter().map(|target| target.peer.rank()).collect();
            let (selection, hedge) =
                stage.select_first_stage(&self.node_ids, &ranks, &|_| true, (quorum, rule), now);
            self.scheduler =
                Outlined::new(Some(Box::new(Scheduler::staged(selection, hedge, now, deadline))));
        } else {
            let seed = || self.first_channel()?.pool().options().jitter_seed;
            self.scheduler =
                Outlined::new(self.options.retry.map(|retry| Box::new(Scheduler::retried(retry, seed()))));
            (0..self.nodes.len()).for_each(|target| self.start_attempt(target, now));
        }
    }

    /// The order key of the calls that the functions make on their nodes.
    pub(crate) fn order_key(&self) -> u8 {
        self.first_channel().map_or(0, Channel::order_key)
    }

    /// `None` if the call is not on a configuration.
    fn first_channel(&self) -> Option<&Channel> {
        let Peer::Node(node) = &self.nodes.first()?.peer else { return None };
        Some(node.channel())
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.expiry.deadline
    }

    /// Calls the user's function for one node, and adds its future to the running attempts.
    fn start_attempt(&mut self, target: usize, now: Instant) {
        self.nodes[target].state = State::Running(now);
        let deadline = self.scheduler.as_ref().and_then(|scheduler| scheduler.attempt_deadline(now));
        let recorder = self.admission.as_ref().and_then(|admission| admission.nested_method_recorder.clone());
        let attempt = Attempt::start(target, || (self.function)(target), recorder, deadline);
        #[cfg(feature = "testing")]
        let attempt = attempt.collecting(&self.nodes[target].requests);
        self.running_attempts.push(attempt);
    }

    /// Begins the retries and stages that are due. No other step is ever due, because attempts watch their own timeouts.
    fn start_due_attempts(&mut self, cx: &mut Context<'_>) {
        while let Some(scheduler) = &mut *self.scheduler {
            let now = Instant::now();
            if self.expiry.deadline.is_some_and(|deadline| now >= deadline) {
                return;
            }
            let steps = scheduler.poll_steps((self.successes, self.failures), cx);
            if steps.is_empty() {
                return;
            }
            for (target, _) in steps {
                self.start_attempt(target, now);
            }
        }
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
            self.start_due_attempts(cx);
            if let Poll::Ready(Some((target, result))) = self.running_attempts.poll_next_unpin(cx) {
                if let Some(result) = self.record_attempt_result(target, result) {
                    return Poll::Ready(Some(NodeReply { node: self.node_ids[target], result }));
                }
            } else if self.refused_until.is_some() {
                ready!(self.expiry.alarm.poll_at(self.refused_until, cx));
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
        let node = &mut self.nodes[target];
        if let State::Running(since) = node.state {
            node.peer.record_client_result(result.as_ref().err(), since);
        }
        let result = result.map_err(|fault| node.error(fault));
        node.straggler_permit.take().into_iter().for_each(|permit| permit.finish(result.is_ok()));
        let has_token =
            || self.admission.as_ref().is_none_or(|admission| admission.try_take_retry_token(target));
        if let (Err(error), Some(scheduler)) = (&result, &mut *self.scheduler)
            && scheduler.try_retry(target, error, has_token).is_some()
        {
            node.state = State::Waiting;
            return None;
        }
        if result.is_ok() {
            (node.state, self.successes) = (State::Succeeded, self.successes + 1);
        } else {
            (node.state, self.failures) = (State::Failed, self.failures + 1);
        }
        Some(result)
    }

    /// Drops the running functions, and fails each node without a result with an error of this kind.
    fn fail_unfinished_nodes(&mut self, kind: &NodeErrorKind) {
        self.running_attempts.clear();
        self.expiry.unlink_from_handler();
        let scheduler = mem::take(&mut self.scheduler);
        for (target, node) in self.nodes.iter_mut().enumerate() {
            node.straggler_permit = None;
            let fault = match node.state {
                State::Succeeded | State::Failed => continue,
                State::Waiting if self.refused_until.is_some() => {
                    Fault::unsent(NodeErrorKind::Overloaded, None)
                }
                State::Waiting => {
                    let last_fault = scheduler.as_ref().and_then(|scheduler| scheduler.last_fault(target));
                    last_fault.cloned().unwrap_or(Fault::unsent(NodeErrorKind::Cancelled, None))
                }
                State::Running(since) => {
                    if self.options.stage.is_some() {
                        // Raise the node's latency estimate, or later calls would keep choosing a hung node for their
                        // first stage.
                        node.peer.counters().record_latency_lower_bound(since.elapsed());
                    }
                    Fault::sent(kind.clone(), None)
                }
            };
            self.unreported_errors.push_back(node.error(fault));
            (node.state, self.failures) = (State::Failed, self.failures + 1);
        }
    }

    /// Ends a call that lacks the `needed_successes` successes. Its error names every node that has not succeeded.
    pub(super) fn fail(&mut self, needed_successes: usize) -> QuorumError {
        self.admission.iter_mut().for_each(|admission| admission.record_call_end(false));
        self.fail_unfinished_nodes(&self.failure_kind.given(&[]).1);
        let errors = mem::take(&mut self.unreported_errors).into();
        let counts = (needed_successes, self.successes, self.node_ids.len());
        let error = QuorumError::new(self.failure_kind, "each", counts, errors);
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
}

impl<T> Results<T> for Run<'_, T> {
    fn poll_result(&mut self, _: WouldDecide<'_>, cx: &mut Context<'_>) -> Poll<Option<NodeResult<T>>> {
        let Poll::Ready(next) = self.poll_next(cx) else {
            self.cooperation.record_wait();
            return Poll::Pending;
        };
        Poll::Ready(next.map(|reply| (reply.node, reply.result)))
    }

    fn replace_failed(&mut self, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Some(scheduler) = &mut *self.scheduler {
            scheduler.replace_failed(&self.node_ids, failed, rule);
        }
    }

    fn poll_yield_once(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.cooperation.poll_spend(cx)
    }

    fn may_get_more_results_in_grace(&mut self) -> bool {
        self.record_success();
        self.successes + self.failures < self.nodes.len() || !self.unreported_errors.is_empty()
    }
}

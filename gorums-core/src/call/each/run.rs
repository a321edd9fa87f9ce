//! Runs the function of a call for its nodes: in stages, again after failures, and on after the call has succeeded.

use std::collections::VecDeque;
use std::future::pending;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tracing::Instrument;

use crate::call::each::Function;
use crate::call::each::peer::{Peer, Permit};
use crate::call::stage::{Selection, Stage, WouldDecide};
use crate::error::{Fault, NodeError, NodeErrorKind, QuorumErrorKind};
use crate::id::NodeId;
use crate::link::handling;
use crate::link::options::Retry;
use crate::quorum::function::NodeReply;
use crate::quorum::tally::Quorum;

/// The least time that a call waits for a straggler for which there is no room.
const PATIENCE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) timeout: Option<Duration>,
    pub(super) retry: Option<Retry>,
    pub(super) stage: Option<Stage>,
    pub(super) max_stragglers: usize,
}

pub(super) struct Run<'a, T: 'static> {
    function: Function<'a, T, Fault>,
    options: Options,
    pub(super) ids: Vec<NodeId>,
    targets: Vec<Target>,
    attempts: FuturesUnordered<Attempt<T>>,
    /// Each yields the node to ask again.
    pauses: FuturesUnordered<BoxFuture<'static, usize>>,
    stages: Option<(Selection, Pin<Box<Sleep>>)>,
    started: Instant,
    deadline: Option<Instant>,
    /// Resolves when nobody waits any more for the handler that made the call.
    caller_gone: Option<BoxFuture<'static, ()>>,
    timer: Option<Pin<Box<Sleep>>>,
    /// Failures to yield before anything else.
    pub(super) queued: VecDeque<NodeError>,
    pub(super) successes: usize,
    failures: usize,
    /// Why the call fails, if it ends without a result.
    pub(super) failure: QuorumErrorKind,
    has_succeeded: bool,
    rng: fastrand::Rng,
}

struct Target {
    peer: Peer,
    state: State,
    attempts: u32,
    permit: Option<Permit>,
}

enum State {
    Unasked,
    Running(Instant),
    /// Waits for its next attempt, after this failure.
    Paused(NodeError),
    Succeeded,
    Failed,
}

struct Attempt<T> {
    target: usize,
    running: BoxFuture<'static, Result<T, Fault>>,
}

impl<T> Future for Attempt<T> {
    type Output = (usize, Result<T, Fault>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.running.poll_unpin(cx).map(|result| (self.target, result))
    }
}

impl<'a, T> Run<'a, T> {
    pub(super) fn new(peers: Vec<Peer>, function: Function<'a, T, Fault>, options: Options) -> Self {
        let seed = match peers.first() {
            Some(Peer::Node(node)) => node.channel().pool().options().jitter_seed,
            _ => None,
        };
        let target = |peer| Target { peer, state: State::Unasked, attempts: 0, permit: None };
        Self {
            function,
            options: Options { retry: options.retry.filter(|_| options.stage.is_none()), ..options },
            ids: peers.iter().map(Peer::id).collect(),
            targets: peers.into_iter().map(target).collect(),
            attempts: FuturesUnordered::new(),
            pauses: FuturesUnordered::new(),
            stages: None,
            started: Instant::now(),
            deadline: None,
            caller_gone: None,
            timer: None,
            queued: VecDeque::new(),
            successes: 0,
            failures: 0,
            failure: QuorumErrorKind::Incomplete,
            has_succeeded: false,
            rng: seed.map_or_else(fastrand::Rng::new, fastrand::Rng::with_seed),
        }
    }

    pub(super) fn start(&mut self, quorum: Option<Quorum>, rule: WouldDecide<'_>) {
        self.started = Instant::now();
        self.deadline = self.options.timeout.and_then(|timeout| self.started.checked_add(timeout));
        if let Some(handling::Inherited { deadline, cancellation, waits }) = handling::inherit(true) {
            self.deadline = self.deadline.into_iter().chain(deadline).min();
            self.caller_gone = Some(Box::pin(async move {
                let _waits = waits;
                match cancellation {
                    Some(caller) => caller.cancelled().await,
                    None => pending().await,
                }
            }));
        }
        let left = self.deadline.map(|deadline| deadline - self.started);
        self.timer = left.map(|left| Box::pin(sleep(left)));
        let Some(stage) = self.options.stage else {
            return (0..self.targets.len()).for_each(|target| self.ask(target));
        };
        let standings: Vec<_> = self.targets.iter().map(|target| target.peer.standing()).collect();
        let (selection, delay) = stage.select(&self.ids, &standings, |_| true, (quorum, rule));
        self.stages = Some((selection, Box::pin(sleep(left.map_or(delay, |left| delay.min(left / 2))))));
    }

    /// Has a staged call replace the nodes that have failed.
    pub(super) fn replace(&mut self, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Some((selection, _)) = &mut self.stages {
            selection.fit(&self.ids, failed, rule);
        }
    }

    fn ask(&mut self, target: usize) {
        let (now, Target { peer, state, attempts, .. }) = (Instant::now(), &mut self.targets[target]);
        (*state, *attempts) = (State::Running(now), attempts.saturating_add(1));
        let limit = self.options.retry.and_then(|retry| retry.attempt_deadline(now));
        let (peer, running) = (peer.clone(), handling::detached(|| (self.function)(target)));
        let running = Box::pin(async move {
            let result = until(limit, running).await;
            peer.measure(result.as_ref().err(), now.elapsed());
            result
        });
        self.attempts.push(Attempt { target, running });
    }

    fn ask_due(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(target)) = self.pauses.poll_next_unpin(cx) {
            self.ask(target);
        }
        let Some((mut selection, mut delay)) = self.stages.take() else { return };
        if delay.poll_unpin(cx).is_ready() {
            selection.widen(usize::MAX);
        }
        selection.take_due((self.successes, self.failures)).iter().for_each(|target| self.ask(*target));
        self.stages = (selection.unasked() > 0).then_some((selection, delay));
    }

    /// The last result of the next node; `None` when every node has one.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<NodeReply<T>>> {
        loop {
            if let Some(error) = self.queued.pop_front() {
                return Poll::Ready(Some(NodeReply { node: error.node(), result: Err(error) }));
            }
            if self.successes + self.failures == self.targets.len() {
                return Poll::Ready(None);
            }
            if self.deadline.is_none_or(|deadline| Instant::now() < deadline) {
                self.ask_due(cx);
            }
            if let Poll::Ready(Some((target, result))) = self.attempts.poll_next_unpin(cx) {
                if let Some(result) = self.settle(target, result) {
                    return Poll::Ready(Some(NodeReply { node: self.ids[target], result }));
                }
            } else {
                self.failure = ready!(self.poll_overdue(cx));
                self.stop(&self.failure.given(&[]).1);
            }
        }
    }

    /// Takes the result of an attempt. `None` if another follows.
    fn settle(&mut self, target: usize, result: Result<T, Fault>) -> Option<Result<T, NodeError>> {
        let Target { peer, state, attempts, permit } = &mut self.targets[target];
        let result = result.map_err(|fault| peer.error(fault));
        *permit = None;
        match (&result, self.options.retry) {
            (Ok(_), _) => (*state, self.successes) = (State::Succeeded, self.successes + 1),
            (Err(error), Some(retry)) if retry.follows(error, *attempts) => {
                *state = State::Paused(error.clone());
                self.pauses
                    .push(Box::pin(sleep(retry.wait(*attempts, self.rng.f64())).map(move |()| target)));
                return None;
            }
            (Err(_), _) => (*state, self.failures) = (State::Failed, self.failures + 1),
        }
        Some(result)
    }

    fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<QuorumErrorKind> {
        if self.timer.as_mut().is_some_and(|timer| timer.poll_unpin(cx).is_ready()) {
            return Poll::Ready(QuorumErrorKind::DeadlineExceeded);
        }
        let gone = self.caller_gone.as_mut().map_or(Poll::Pending, |gone| gone.poll_unpin(cx));
        gone.map(|()| QuorumErrorKind::Cancelled)
    }

    /// Drops all that runs, and queues an error for each node without a result.
    pub(super) fn stop(&mut self, kind: &NodeErrorKind) {
        self.attempts.clear();
        self.pauses.clear();
        self.caller_gone = None;
        for Target { peer, state, .. } in &mut self.targets {
            self.queued.push_back(match state {
                State::Succeeded | State::Failed => continue,
                State::Unasked => peer.error(Fault::unsent(NodeErrorKind::Cancelled, None)),
                State::Paused(error) => error.clone(),
                State::Running(since) => {
                    if self.options.stage.is_some() {
                        // Without this, a node that hangs would stay in the first stage.
                        peer.counters().took_at_least(since.elapsed());
                    }
                    peer.error(Fault::sent(kind.clone(), None))
                }
            });
            (*state, self.failures) = (State::Failed, self.failures + 1);
        }
    }

    /// From now on, the functions outlive the call. Returns how long to wait for [room](Self::has_room).
    pub(super) fn succeed(&mut self) -> Duration {
        (self.has_succeeded, self.caller_gone) = (true, None);
        self.started.elapsed().max(PATIENCE)
    }

    /// Reserves room for the stragglers. False while one has none, and its node does not lag.
    pub(super) fn has_room(&mut self) -> bool {
        let Options { stage, max_stragglers, .. } = self.options;
        let mut running = self.targets.iter_mut().filter(|target| matches!(target.state, State::Running(_)));
        stage.is_some()
            || running.all(|Target { peer, permit, .. }| {
                *permit = permit.take().or_else(|| peer.reserve(max_stragglers));
                permit.is_some() || peer.lags()
            })
    }
}

impl<T> Drop for Run<'_, T> {
    fn drop(&mut self) {
        if self.options.stage.is_some() {
            return self.stop(&NodeErrorKind::Cancelled);
        }
        if !self.has_succeeded {
            return;
        }
        for Attempt { target, running } in mem::take(&mut self.attempts) {
            let Target { peer, state, permit, .. } = &mut self.targets[target];
            let permit = permit.take().or_else(|| peer.reserve(self.options.max_stragglers));
            let Some((permit, runtime)) = permit.zip(Handle::try_current().ok()) else {
                peer.dropped_straggler();
                *state = State::Failed;
                continue;
            };
            let (peer, running) = (peer.clone(), until(self.deadline, running));
            let straggler = async move {
                let _permit = permit;
                if running.await.is_err() {
                    peer.counters().missed();
                }
            };
            runtime.spawn(straggler.in_current_span());
        }
        let missed =
            self.targets.iter().filter(|target| matches!(target.state, State::Failed | State::Paused(_)));
        missed.for_each(|target| target.peer.counters().missed());
    }
}

async fn until<T>(
    deadline: Option<Instant>,
    running: BoxFuture<'static, Result<T, Fault>>,
) -> Result<T, Fault> {
    let Some(deadline) = deadline else { return running.await };
    timeout_at(deadline, running)
        .await
        .unwrap_or_else(|_| Err(Fault::sent(NodeErrorKind::DeadlineExceeded, None)))
}

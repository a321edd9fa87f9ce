//! Calls that continue when the members change.

use std::future::poll_fn;
use std::mem;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream, StreamExt, select_all};
use tokio::time::{Instant, sleep_until};

use crate::call::{Replies, WouldDecide};
use crate::configuration::{Configuration, QuorumTarget};
use crate::error::{NodeError, QuorumError, QuorumErrorKind, Reason};
use crate::id::NodeId;
use crate::membership::members::{Current, Members};
use crate::membership::messages::{LEARN, Learned, refused_by};
use crate::membership::request::{CallFacts, MemberRequest, ReplySource};
use crate::membership::seeds::Offers;
use crate::membership::view::View;
use crate::quorum::function::NodeReply;
use crate::quorum::tally::Quorum;
use crate::quorum::{Newest, QuorumRule, Successes, Verdict, gather, newest_of};
use crate::util::sync::watch;

/// A quorum call, upload or `each` call on the members, created by [`Members::call`]. A terminal method such
/// as `majority` sends it.
///
/// ```
/// # #[derive(Clone)] pub struct Value { pub text: String, pub version: u64 }
/// # trait Register {
/// #     fn read(&self, _: ()) -> gorums::QuorumCall<(), Value> { panic!() }
/// #     fn write(&self, _: Value) -> gorums::QuorumCall<Value, ()> { panic!() }
/// # }
/// # impl Register for gorums::Configuration {}
/// # async fn run(members: gorums::membership::Members, value: Value) -> Result<(), gorums::QuorumError> {
/// use gorums::membership::View;
/// use gorums::quorum::{Byzantine, gather};
///
/// members.call(|nodes| nodes.write(value.clone())).majority().await?;
/// // An atomic read.
/// let newest = members.call(|nodes| nodes.read(())).newest(|value| value.version).await?;
/// let value = newest
///     .write_back(async |value: Value| members.call(|nodes| nodes.write(value.clone())).majority().await)
///     .await?;
/// // Custom quorums.
/// let rule = |view: &View| gather(view.quorums(Byzantine { faults: 1 }));
/// let replies = members.call(|nodes| nodes.read(())).decide(rule).await?;
/// # Ok(()) }
/// ```
///
/// # Membership changes
///
/// If the membership changes, the call continues with the new members until its deadline. It sends the
/// request to nodes it has not yet contacted, and to those that rejected the request because of its epoch. If
/// a node has already handled the request, its reply still counts.
///
/// A call to an *idempotent* method instead restarts and contacts all members, because other callers may have
/// written newer values since the earlier replies. Declare a method idempotent whenever it reads stored data.
/// An `each` call always restarts.
///
/// # Errors
///
/// Returns the same errors as a [`QuorumFuture`](crate::QuorumFuture). However, a call that cannot reach its
/// quorum fails only once every node has replied or failed. Until then, a node may still reply with a newer
/// view in which the call can succeed.
///
/// # Cancel safety
///
/// Dropping a terminal's future cancels the call on all nodes, unless it is uncancellable.
#[must_use = "a call does nothing until a terminal such as `majority()` is awaited"]
pub struct MembersCall<'a, F> {
    pub(super) members: &'a Members,
    pub(super) make: F,
}

// `S` is a type parameter rather than `C::Source`, because the compiler often cannot prove that a future
// containing an associated type is `Send`.
impl<Resp, C, F, S> MembersCall<'_, F>
where
    Resp: Clone + 'static,
    C: MemberRequest<Reply = Resp, Source = S>,
    S: ReplySource<Resp>,
    F: FnMut(&Configuration) -> C,
{
    /// Waits for successful replies from a majority of the members and, during a change, from a majority of
    /// the next members. Returns the first reply.
    pub async fn majority(self) -> Result<Resp, QuorumError> {
        // A majority is never empty.
        let first = |mut replies: Successes<Resp>| replies.swap_remove(0).1;
        self.decide(|view| gather(view.quorums(Quorum::Majority)).map(first)).await
    }

    /// Waits for the same replies as [`majority`](Self::majority), and returns the one with the highest
    /// timestamp. See [`newest`](crate::quorum::newest).
    pub async fn newest<T: Ord>(self, timestamp: impl Fn(&Resp) -> T) -> Result<Newest<Resp>, QuorumError> {
        let majority = |view: &View| view.quorums(Quorum::Majority);
        self.decide(|view| newest_of(majority(view), majority(view), &timestamp)).await
    }

    /// Waits until a rule has decided, and returns its output. `rule` is called to create the rule for each
    /// view in which the call runs.
    ///
    /// Use quorums from [`View::quorums`]: during a change, they include a quorum of the next members. Pass
    /// the same quorums to [`Member::quorums`](crate::membership::Member::quorums), so that nodes check them
    /// before each change.
    pub async fn decide<R: QuorumRule<Resp>>(
        self,
        rule: impl FnMut(&View) -> R,
    ) -> Result<R::Output, QuorumError> {
        let (output, state) = self.run(rule).await?;
        for (_, mut sent) in state.sent {
            poll_fn(|cx| sent.poll_succeed(false, cx)).await;
        }
        Ok(output)
    }

    /// Like [`decide`](Self::decide), but also returns a stream of results from the *stragglers*: the nodes
    /// that have failed or not yet replied. Dropping the stream does not cancel their calls.
    ///
    /// Use it to find the nodes that missed a write, as with
    /// [`QuorumFuture::with_stragglers`](crate::QuorumFuture::with_stragglers).
    pub async fn decide_with_stragglers<R: QuorumRule<Resp>>(
        self,
        rule: impl FnMut(&View) -> R,
    ) -> Result<(R::Output, BoxStream<'static, NodeReply<Resp>>), QuorumError>
    where
        Resp: Send,
        C: 'static,
        S: Send + 'static,
    {
        let (output, mut state) = self.run(rule).await?;
        for (_, sent) in &mut state.sent {
            poll_fn(|cx| sent.poll_succeed(true, cx)).await;
        }

        let failures =
            state.failures.into_iter().map(|error| NodeReply { node: error.node(), result: Err(error) });
        let results = |(_, mut sent): (_, S)| stream::poll_fn(move |cx| sent.poll_result(&|_, _| None, cx));
        let others = select_all(state.sent.into_iter().map(results));
        let stragglers = stream::iter(failures).chain(others);

        #[cfg(feature = "testing")]
        let stragglers = stragglers.inspect(crate::call::blame::report_reply);
        Ok((output, Box::pin(stragglers)))
    }

    /// Runs the call until the rule decides or the call fails, moving to each newer view as it becomes known.
    async fn run<R: QuorumRule<Resp>>(
        mut self,
        mut rule: impl FnMut(&View) -> R,
    ) -> Result<(R::Output, CallState<Resp, S>), QuorumError> {
        let mut views = self.members.subscribe();
        let mut state = CallState::new();

        loop {
            let current = views.borrow_and_update().clone();
            let mut rule = rule(&current.view);
            let ids = current.nodes.members().ids();
            let mut verdict = rule.begin(ids);

            for NodeReply { node, result } in state.enter(&current.view) {
                verdict = rule.reply(node, result);
            }
            state.ask(&current.nodes, &mut self.make);

            let mut early = Vec::new().into_iter();
            if current.view.epoch == 0 {
                early = Box::pin(state.learn_from_seeds(self.members, &mut views)).await?.into_iter();
                if self.members.current().view.epoch > 0 {
                    continue;
                }
            }

            while verdict != Verdict::Decided {
                // Capture the rule by mutable reference, because it need not be `Sync`.
                let lent_rule = &mut rule;
                let lent_state = &mut state;
                let early = &mut early;
                let next_reply = poll_fn(move |cx| match early.next() {
                    Some(reply) => Poll::Ready(Some((0, reply))),
                    None => lent_state.poll_next(&|_, has| lent_rule.would_decide(ids, has), cx),
                });
                let next = tokio::select! {
                    biased;
                    next = next_reply => next,
                    // This cannot fail, because `self.members` outlives the call.
                    _ = views.changed() => break,
                };

                match next {
                    Some((epoch, reply)) if self.try_resend(&mut state, &current, epoch, &reply) => {}
                    Some((_, reply)) => {
                        state.record_reply(&reply);
                        if reply.result.is_err() && views.has_changed().unwrap_or(false) {
                            // The view has changed, so the node may have rejected the request only because
                            // its epoch was outdated. Move to the new view instead of counting a failure.
                            break;
                        }
                        verdict = rule.reply(reply.node, reply.result);
                    }
                    None if views.has_changed().unwrap_or(false) => break,
                    None if state.unconfirmed().any(|view| self.members.adopt_unchecked(&view)) => break,
                    None if self.members.rediscover(&state.failures, state.facts.deadline).await => break,
                    None => return Err(state.failed(current.nodes.len(), verdict)),
                }
            }

            if verdict == Verdict::Decided {
                if current.view.epoch > 0 && current.view.cluster_id().is_none() {
                    self.members.look_for_id();
                }
                return match rule.output() {
                    Some(output) => Ok((output, state)),
                    None => Err(state.failed(current.nodes.len(), verdict)),
                };
            }
        }
    }

    /// Resends the request to a node in the current view, if the node did not handle it and may accept it
    /// now. Returns false otherwise, in which case the node counts as failed until a newer view is known.
    fn try_resend(
        &mut self,
        state: &mut CallState<Resp, S>,
        current: &Current,
        epoch: u64,
        reply: &NodeReply<Resp>,
    ) -> bool {
        let Err(error) = &reply.result else { return false };
        let known = refused_by(error).filter(|known| self.members.adopt(known).unwrap_or(false));
        let is_behind = known.is_some_and(|known| known.epoch < current.view.epoch);
        let is_of_older_view = epoch < current.view.epoch && !error.is_ambiguous();
        let was_updated = state.view_updates.iter().any(|(node, _)| *node == reply.node);
        if !is_behind && !is_of_older_view || was_updated {
            return false;
        }

        let node = current.nodes.only([reply.node]);
        if is_behind {
            // Requests with the same order key are handled in order, so the node learns the view before it
            // sees the resent request.
            let update = QuorumTarget::quorum_call(&node, &LEARN, (*current.view).clone());
            state.view_updates.push((reply.node, update.order_key(state.facts.order_key).send()));
        }

        state.forget(reply.node);
        state.ask(&node, &mut self.make);
        true
    }
}

impl_debug! { MembersCall<'_, F>, |call| members = call.members }

/// The requests and replies of a call.
struct CallState<Resp, S> {
    epoch: u64,
    /// The nodes that were sent the request, and must not receive it again.
    nodes: Vec<NodeId>,
    /// The calls, with the epochs in which they were made.
    sent: Vec<(u64, S)>,
    /// Replies that still count in the next view. Empty for idempotent methods.
    successes: Vec<NodeReply<Resp>>,
    failures: Vec<NodeError>,
    /// The nodes that had an outdated view, and the calls that send them the current one.
    view_updates: Vec<(NodeId, Replies<Learned>)>,
    /// The properties of the latest call, except that the deadline comes from the first call.
    facts: CallFacts,
    /// Whether nodes may have handled requests in older views, whose replies no longer count.
    may_have_run: bool,
}

impl<Resp: Clone, S: ReplySource<Resp>> CallState<Resp, S> {
    fn new() -> Self {
        Self {
            epoch: 0,
            nodes: Vec::new(),
            sent: Vec::new(),
            successes: Vec::new(),
            failures: Vec::new(),
            view_updates: Vec::new(),
            facts: CallFacts::default(),
            may_have_run: false,
        }
    }

    /// Waits for the seeds to reject the initial call, and adopts one of the views attached to their
    /// rejections. Returns the seeds' replies.
    async fn learn_from_seeds(
        &mut self,
        members: &Members,
        views: &mut watch::Receiver<Current>,
    ) -> Result<Vec<NodeReply<Resp>>, QuorumError> {
        let mut offers = Offers::default();
        let mut replies = Vec::<NodeReply<Resp>>::new();

        loop {
            let next = tokio::select! {
                biased;
                _ = views.changed() => return Ok(replies),
                next = poll_fn(|cx| self.poll_next(&|_, _| None, cx)) => next,
                () = sleep_until(offers.until.unwrap_or_else(Instant::now)), if offers.until.is_some() => None,
            };
            let Some((_, reply)) = next else { break };

            if let Some(view) = reply.result.as_ref().err().and_then(refused_by) {
                offers.add(reply.node, view, self.nodes.len(), self.facts.deadline);
            }

            // A server without a `Member` service handles the call instead of sending a view.
            let is_handled = reply.result.is_ok() && offers.until.is_none();
            replies.push(reply);
            if is_handled {
                break;
            }
        }

        let adopt = |view: View| members.adopt(&view).map_err(|error| error.to_string());
        let Err(reason) = offers.choose(&members.configuration()).and_then(adopt) else {
            return Ok(replies);
        };

        let failures = replies.into_iter().filter_map(|reply| reply.result.err()).collect();
        let counts = (0, 0, self.nodes.len());
        let error = QuorumError::new(QuorumErrorKind::Incomplete, self.facts.method, counts, failures);
        record_failure(&mut self.sent, &error);
        Err(error.because(Some(Reason::Other(reason.into()))))
    }

    /// Returns the views attached to the nodes' rejections, but only if every node failed.
    fn unconfirmed(&self) -> impl Iterator<Item = View> {
        self.failures.iter().filter(|_| self.failures.len() == self.nodes.len()).filter_map(refused_by)
    }

    fn record_reply(&mut self, reply: &NodeReply<Resp>) {
        match &reply.result {
            Ok(_) if self.facts.is_repeatable => {}
            Ok(_) => self.successes.push(reply.clone()),
            Err(error) => self.failures.push(error.clone()),
        }
    }

    /// Switches the call to `view`. Returns the replies that remain valid in that view, and drops the others
    /// so that their nodes receive the request again.
    fn enter(&mut self, view: &View) -> Vec<NodeReply<Resp>> {
        // No node handles a request with epoch 0.
        if self.facts.is_repeatable || self.epoch == 0 {
            let refused = self.failures.iter().filter(|error| !error.is_ambiguous()).count();
            self.may_have_run |= self.epoch > 0 && self.nodes.len() > refused;
            self.nodes = Vec::new();
            self.sent = Vec::new();
            self.failures = Vec::new();
        }

        self.epoch = view.epoch;
        self.view_updates.clear();

        let mut replies = self.successes.clone();
        for error in mem::take(&mut self.failures) {
            if error.is_ambiguous() {
                replies.push(NodeReply { node: error.node(), result: Err(error.clone()) });
                self.failures.push(error);
            } else {
                self.forget(error.node());
            }
        }
        replies
    }

    /// Makes the next [`ask`](Self::ask) include this node.
    fn forget(&mut self, node: NodeId) {
        self.nodes.retain(|id| *id != node);
    }

    /// Sends the request to the nodes that have not received it yet.
    fn ask<C: MemberRequest<Source = S>>(
        &mut self,
        nodes: &Configuration,
        make: &mut impl FnMut(&Configuration) -> C,
    ) {
        let rest = if self.nodes.is_empty() { nodes.clone() } else { nodes.without(&self.nodes) };
        let deadline = self.facts.deadline;
        let (source, facts) = make(&rest).send_within(deadline.map(|deadline| deadline - Instant::now()));
        self.facts = CallFacts { deadline: deadline.or(facts.deadline), ..facts };
        self.nodes.extend(rest.node_ids());

        // `sent` rarely needs a second entry. `Vec`'s default capacity of four would take more than 1 KiB,
        // and glibc consolidates all its free memory before an allocation of that size.
        self.sent.reserve_exact(1);
        self.sent.push((self.epoch, source));
    }

    /// Polls for the next reply and the epoch of its request. Yields `None` once every contacted node has
    /// replied or failed.
    fn poll_next(
        &mut self,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<(u64, NodeReply<Resp>)>> {
        let mut polled = Poll::Ready(None);
        // Nodes that have already replied to an earlier transmission of this request also count towards an
        // upload's quorum.
        let has_replied = |node| self.successes.iter().any(|reply| reply.node == node);

        for (epoch, sent) in &mut self.sent {
            match sent.poll_result(&|nodes, has| rule(nodes, &|node| has(node) || has_replied(node)), cx) {
                Poll::Ready(None) => {}
                Poll::Pending => polled = Poll::Pending,
                Poll::Ready(Some(reply)) => return Poll::Ready(Some((*epoch, reply))),
            }
        }
        polled
    }

    /// Builds the call's error, once every node has replied or failed.
    #[cold]
    fn failed(mut self, size: usize, verdict: Verdict) -> QuorumError {
        let (kind, _) = QuorumErrorKind::Incomplete.given(&self.failures);
        let replies = self.nodes.len() - self.failures.len();
        let reason = match verdict {
            Verdict::Impossible(reason) => Some(reason),
            Verdict::Undecided | Verdict::Decided => None,
        };

        if self.may_have_run {
            self.failures = self.failures.into_iter().map(NodeError::after_earlier).collect();
        }

        let error = QuorumError::new(kind, self.facts.method, (0, replies, size), self.failures);
        record_failure(&mut self.sent, &error);
        #[cfg(feature = "testing")]
        crate::call::blame::report_quorum_error(&error);
        error.because(reason)
    }
}

/// Records the failure in the span and metrics of each call that was sent.
fn record_failure<Resp>(sent: &mut [(u64, impl ReplySource<Resp>)], error: &QuorumError) {
    for (_, call) in sent {
        call.record_failure(error);
    }
}

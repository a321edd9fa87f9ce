//! The replies of a call that was sent, one by one.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use futures_util::stream::{FusedStream, StreamExt};

use crate::call::correctable::Correctable;
use crate::call::decision::{NodeResult, Results};
use crate::call::flight::{Flight, Kind};
use crate::call::future::QuorumFuture;
use crate::call::stage::{NO_RULE, WouldDecide};
use crate::call::terminal::terminals;
use crate::call::typed::Call;
use crate::cooperation::Cooperation;
use crate::error::{NodeError, QuorumError, QuorumErrorKind};
use crate::id::{AsNodeId, NodeId};
use crate::link::calls::entry::{Entry, ReplyPoll};
use crate::link::ids::Target;
use crate::observe::CallOutcome;
use crate::quorum::function::{FunctionRule, NodeReply, QuorumFunction};
use crate::quorum::newest::Versioned;
use crate::quorum::tally::Quorum;
use crate::quorum::{FirstReply, NewestReply, QuorumRule};

/// The replies of a call that was sent: a stream, in order of arrival.
///
/// ```
/// # use gorums_core as gorums;
/// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
/// # async fn run(nodes: impl Register) {
/// let mut replies = nodes.read(()).send();
/// while let Some(reply) = replies.next().await {
///     match reply.result {
///         Ok(value) => println!("node {} has {value}", reply.node),
///         Err(error) => println!("{error}"),
///     }
/// }
/// # }
/// ```
///
/// A quorum call yields one item for each node. A streaming call yields any number of replies, and then an
/// error for each node that failed. At the deadline, each node that has not answered yields
/// [`NodeErrorKind::DeadlineExceeded`](crate::NodeErrorKind::DeadlineExceeded), and the stream ends.
///
/// You need not read a quorum call to the end: you can use a terminal such as [`majority`](Self::majority) at
/// any time. It counts the replies that you have read, and returns the first one that you have not.
///
/// # Cancel safety
///
/// You can drop the future of `next`, and call `next` again. Dropping the stream cancels the call on the nodes
/// that have not answered: unsent requests are withdrawn, and nodes that support cancellation are notified.
/// **After a write, [`detach`](Self::detach) it instead**, or slow nodes miss the write unnoticed.
#[must_use = "dropping the replies cancels the call"]
pub struct Replies<Resp> {
    call: Call<Resp>,
    /// Results to yield first: those that were unread when the call ended, or failures that a terminal such as
    /// `majority()` has put back.
    buffered_results: std::vec::IntoIter<NodeResult<Resp>>,
    /// The nodes whose first result was a success that the caller has already read. They count towards the quorum if
    /// the caller later uses a terminal, such as `majority()`.
    succeeded_nodes: Vec<NodeId>,
    /// The latest error of each node, among the results that were already read.
    failures: Vec<NodeError>,
    /// How many streamed replies had been replaced by newer ones when the call was closed.
    replaced_reply_count: usize,
    /// Why the call had to end before all nodes had replied.
    expiry_reason: Option<QuorumErrorKind>,
    /// Whether the call has ended, so that only the results in `buffered_results` are left to yield.
    has_call_ended: bool,
    /// Keeps a loop over calls or replies that are ready at once from starving other tasks.
    cooperation: Cooperation,
}

impl<Resp> Replies<Resp> {
    #[inline]
    pub(crate) fn new(call: Call<Resp>) -> Self {
        let (buffered, succeeded, failures) = (Vec::new().into_iter(), Vec::new(), Vec::new());
        Self {
            call,
            buffered_results: buffered,
            succeeded_nodes: succeeded,
            failures,
            replaced_reply_count: 0,
            expiry_reason: None,
            has_call_ended: false,
            cooperation: Cooperation::default(),
        }
    }

    /// How many nodes were called.
    pub fn size(&self) -> usize {
        self.call.flight.node_count()
    }

    /// Waits for the next reply; `None` after the last. The same as `next` of futures' `StreamExt`.
    ///
    /// ```
    /// # use gorums_core as gorums;
    /// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
    /// # async fn run(nodes: impl Register) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut replies = nodes.read(()).send();
    /// while let Some(reply) = replies.next().await {
    ///     println!("node {}: {:?}", reply.node, reply.result);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again; no reply is lost.
    pub async fn next(&mut self) -> Option<NodeReply<Resp>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Ends the call as a success, as a terminal does at its quorum: the nodes that have not answered still get the request,
    /// or count it as [missed](crate::NodeStats::missed). It waits only while the queue of a slower node is full.
    ///
    /// A streaming call is cancelled. To check each reply with async code, see also [`each`](crate::ConfigurationExt::each).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future may cancel the call on nodes that have not answered.
    pub async fn detach(mut self) {
        poll_fn(|cx| self.call.flight.poll_succeed(cx)).await;
        // A call that reaches no node fills no queue. Without this, a caller that repeats it would starve the other tasks.
        poll_fn(|cx| self.poll_yield_once(cx)).await;
    }

    /// Only the successful replies, in order of arrival.
    pub fn successes(self) -> impl Stream<Item = (NodeId, Resp)> + Unpin {
        self.unreported().filter_map(|reply| ready(reply.result.ok().map(|value| (reply.node, value))))
    }

    /// Only the replies and errors of one node. Useful for streaming calls.
    pub fn of_node(self, node: impl AsNodeId) -> impl Stream<Item = Result<Resp, NodeError>> + Unpin {
        let node = node.number();
        let replies = self.unreported().filter(move |reply| ready(reply.node.get() == node));
        #[cfg(feature = "testing")]
        let replies = replies.inspect(crate::call::blame::report_reply);
        replies.map(|reply| reply.result)
    }

    /// The same stream, for an adapter that drops errors: a test cluster does not count them as seen by the test.
    fn unreported(mut self) -> impl Stream<Item = NodeReply<Resp>> + Unpin {
        futures_util::stream::poll_fn(move |cx| self.poll_next_with_rule(NO_RULE, cx))
    }

    /// Waits for the first `count` successful replies, and returns them in order of arrival. Returns fewer if
    /// the call ends first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call.
    pub async fn first_n(mut self, count: usize) -> Vec<(NodeId, Resp)> {
        let mut successes = Vec::with_capacity(count.min(self.size()));
        while successes.len() < count {
            // Avoid `next()`, which could record the outcome `Ended` before `detach` records the call as a success.
            let Some(reply) = poll_fn(|cx| self.poll_reply(NO_RULE, cx)).await else { return successes };
            successes.extend(reply.result.ok().map(|value| (reply.node, value)));
        }
        self.detach().await;
        successes
    }

    /// Waits until the call has ended. Returns the last reply of each node, or its error, by ascending node
    /// id.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the call.
    pub async fn into_map(mut self) -> BTreeMap<NodeId, Result<Resp, NodeError>> {
        let mut replies = BTreeMap::new();
        while let Some(reply) = self.next().await {
            replies.insert(reply.node, reply.result);
        }
        replies
    }

    /// Ends the call. Returns the results that have arrived and were not read.
    pub(crate) fn close(&mut self) -> impl Iterator<Item = NodeResult<Resp>> + use<Resp> {
        let mut all: Vec<_> = mem::take(&mut self.buffered_results).collect();
        let (unread, replaced) = self.call.flight.close_and_take_unread();
        self.replaced_reply_count += replaced;
        for reply in unread {
            let node = self.call.flight.node(reply.target).id();
            all.extend(self.call.decode_and_intercept(reply).map(|reply| (node, reply)));
        }
        all.into_iter()
    }

    /// Ends a call that lacks the `needed` replies. The returned error contains `errors`, plus an error for each node
    /// that has not answered.
    #[cold]
    pub(super) fn fail(&mut self, needed: usize, mut errors: Vec<NodeError>) -> QuorumError {
        self.close().filter_map(|(_, reply)| reply.err()).for_each(|error| error.replace_in(&mut errors));
        let flight = self.flight();
        // A slow node that an upload has dropped reports `DeadlineExceeded`. Before the real deadline, that error must
        // not turn the call's error into a timeout.
        let evidence =
            if flight.kind == Kind::Upload && !flight.is_near_or_past_deadline() { &[] } else { &errors[..] };
        let (kind, of_unanswered) =
            self.expiry_reason.unwrap_or(flight.failure_kind_before_deadline()).given(evidence);
        for (_, error) in self.call.take_unanswered_errors(&of_unanswered) {
            if errors.iter().all(|known| known.node() != error.node()) {
                errors.push(error);
            }
        }
        let error = self.call.flight.quorum_error(kind, needed, errors);
        #[cfg(feature = "testing")]
        crate::call::blame::report_quorum_error(&error);
        error
    }

    /// Puts back the failures that a terminal such as `majority()` has consumed, so that this stream yields them first.
    pub(crate) fn prepend_failures(mut self, failures: Vec<NodeError>) -> Self {
        let failures = failures.into_iter().map(|error| (error.node(), Err(error)));
        self.buffered_results = failures.chain(self.buffered_results).collect::<Vec<_>>().into_iter();
        self
    }

    /// Returns how many streamed replies were replaced by newer ones since the last call of this method.
    pub(super) fn take_replaced_count(&mut self) -> usize {
        mem::take(&mut self.replaced_reply_count)
            + self.flight().with_entry(Entry::take_replaced_count).unwrap_or_default()
    }

    /// Whether the call tries another node after this error.
    pub(super) fn should_fail_over(&self, error: &NodeError) -> bool {
        self.call.schedule.as_ref().is_some_and(|schedule| schedule.should_fail_over(error))
    }

    pub(super) fn call(&self) -> &Call<Resp> {
        &self.call
    }

    pub(crate) fn flight(&self) -> &Flight {
        &self.call.flight
    }

    pub(crate) fn flight_mut(&mut self) -> &mut Flight {
        &mut self.call.flight
    }

    terminals!(());

    /// Waits for successful replies from more than half of the nodes, and returns the newest of them. See
    /// [`QuorumCall::newest`](crate::QuorumCall::newest).
    #[inline]
    pub fn newest(self) -> QuorumFuture<(), Resp, NewestReply<Resp>>
    where
        Resp: Versioned,
    {
        self.decide(NewestReply::new(Quorum::Majority))
    }

    /// Waits until a quorum rule has decided: one of the module [`quorum`](crate::quorum), or your own. The
    /// rule sees only replies that you have not read.
    #[inline]
    pub fn decide<R: QuorumRule<Resp>>(mut self, rule: R) -> QuorumFuture<(), Resp, R> {
        let failures = std::mem::take(&mut self.failures);
        QuorumFuture::from_replies(self, rule, failures)
    }

    /// Returns a result that improves with each reply, up to `level` replies.
    pub fn correctable(self, level: usize) -> Correctable<Resp> {
        Correctable::new(self, level)
    }

    /// Waits for `quorum`. Replies that the caller has already read count towards it, but the returned value has to
    /// come from an unread reply.
    #[inline]
    fn wait_for_quorum(self, quorum: Quorum) -> QuorumFuture<(), Resp> {
        let failed = self.failures.iter().map(|error| (error.node(), false));
        let read = self.succeeded_nodes.iter().map(|node| (*node, true)).chain(failed).collect();
        self.decide(FirstReply::new(quorum, read))
    }

    /// The next reply or error of a node, including those that interceptors have
    /// [left out](NodeError::was_left_out).
    #[inline(always)]
    pub(super) fn poll_result_including_left_out(
        &mut self,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<NodeResult<Resp>>> {
        let Poll::Ready(next) = self.poll_buffered_or_new_result(rule, cx) else {
            self.cooperation.record_wait();
            return Poll::Pending;
        };
        // A stream has paid before it took the result.
        if !self.has_unbounded_results() && self.poll_yield_once(cx).is_pending() {
            self.buffered_results =
                next.into_iter().chain(mem::take(&mut self.buffered_results)).collect::<Vec<_>>().into_iter();
            return Poll::Pending;
        }
        Poll::Ready(next)
    }

    #[inline(always)]
    fn poll_buffered_or_new_result(
        &mut self,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<NodeResult<Resp>>> {
        loop {
            if self.has_unbounded_results() {
                ready!(self.cooperation.poll_spend_for_item(cx));
            }
            if let Some(next) = self.buffered_results.next() {
                return Poll::Ready(Some(next));
            }
            if self.has_call_ended {
                return Poll::Ready(None);
            }
            let is_streaming = self.flight().is_streaming();
            if is_streaming && self.flight().is_past_deadline() && self.flight().has_unfinished_requests() {
                // Check the deadline before taking a reply. Otherwise, a node that streams faster than the caller reads
                // would keep the call alive for ever.
                self.expire(QuorumErrorKind::DeadlineExceeded);
                continue;
            }
            match self.call.poll_raw_reply(rule, cx.waker()) {
                ReplyPoll::Reply(reply) => {
                    if is_streaming {
                        self.call.return_credit_or_cancel_overrun(&reply);
                    }
                    let node = self.flight().node(reply.target).id();
                    if let Some(reply) = self.call.decode_and_intercept(reply) {
                        return Poll::Ready(Some((node, reply)));
                    }
                }
                ReplyPoll::Done => {
                    let omitted = self.call.flight.take_errors_of_unasked_nodes();
                    (self.buffered_results, self.has_call_ended) =
                        (self.intercept_and_count(omitted).into_iter(), true);
                    // A call can fail while some requests are unfinished. Keep its entry in that case, so that its
                    // error can list those nodes.
                    if !self.flight().has_unfinished_requests() {
                        self.call.flight.end();
                    }
                }
                ReplyPoll::Wait => {
                    let reason = ready!(self.call.flight.poll_expiry(cx));
                    self.expire(reason);
                }
            }
        }
    }

    /// Whether each result costs a unit of the task's budget, because a reader may take any number of them: the replies of a
    /// streaming call, or the end of any call. Otherwise, the whole call costs one.
    #[inline]
    fn has_unbounded_results(&self) -> bool {
        self.has_call_ended || self.flight().is_streaming()
    }

    /// Ends a call whose time is up. Replies that have already arrived still count, so that none is lost between two
    /// polls (I6). Each node that has not answered has failed.
    #[cold]
    fn expire(&mut self, reason: QuorumErrorKind) {
        let mut last: Vec<_> = self.close().collect();
        let unanswered = self.call.take_unanswered_errors(&reason.given(&[]).1);
        last.extend(self.intercept_and_count(unanswered));
        (self.buffered_results, self.expiry_reason, self.has_call_ended) =
            (last.into_iter(), Some(reason), true);
    }

    /// Passes the errors of nodes that have not answered through the interceptors.
    fn intercept_and_count(&mut self, errors: Vec<(Target, NodeError)>) -> Vec<NodeResult<Resp>> {
        let pass = |(target, error): (_, NodeError)| {
            Some((error.node(), self.call.intercept_and_count(target, Err(error))?))
        };
        errors.into_iter().filter_map(pass).collect()
    }

    /// Like `poll_next`, for a caller that applies a rule itself. An upload uses the rule to decide whether it may drop a slow node.
    pub(crate) fn poll_next_with_rule(
        &mut self,
        rule: WouldDecide<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<NodeReply<Resp>>> {
        let reply = ready!(self.poll_reply(rule, cx));
        if self.has_call_ended {
            // Record the outcome now and not on drop, because the caller may keep this `Replies` for a long time.
            // Terminals record their own outcome.
            self.call.flight.record_outcome(CallOutcome::Ended);
        }
        Poll::Ready(reply)
    }

    /// Polls for the next reply or error, and skips those that an interceptor has filtered out.
    fn poll_reply(&mut self, rule: WouldDecide<'_>, cx: &mut Context<'_>) -> Poll<Option<NodeReply<Resp>>> {
        loop {
            let Some((node, result)) = ready!(self.poll_result_including_left_out(rule, cx)) else {
                return Poll::Ready(None);
            };
            match &result {
                Err(error) => error.clone().replace_in(&mut self.failures),
                Ok(_) if self.succeeded_nodes.contains(&node) => {}
                Ok(_) if self.failures.iter().any(|error| error.node() == node) => {}
                Ok(_) => self.succeeded_nodes.push(node),
            }
            if result.as_ref().err().is_none_or(|error| !error.was_left_out()) {
                return Poll::Ready(Some(NodeReply { node, result }));
            }
        }
    }
}

impl<Resp> Stream for Replies<Resp> {
    type Item = NodeReply<Resp>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NodeReply<Resp>>> {
        let reply = ready!(self.poll_next_with_rule(NO_RULE, cx));
        #[cfg(feature = "testing")]
        reply.iter().for_each(crate::call::blame::report_reply);
        Poll::Ready(reply)
    }
}

impl<Resp> Results<Resp> for Replies<Resp> {
    #[inline(always)]
    fn poll_result(&mut self, rule: WouldDecide<'_>, cx: &mut Context<'_>) -> Poll<Option<NodeResult<Resp>>> {
        self.poll_result_including_left_out(rule, cx)
    }

    fn replace_failed(&mut self, failed: &[NodeError], rule: WouldDecide<'_>) {
        if let Some(schedule) = &mut self.call.schedule {
            schedule.replace_failed(&self.call.flight, failed, rule);
        }
    }

    fn poll_yield_once(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.cooperation.poll_spend(cx)
    }

    fn may_get_more_results_in_grace(&mut self) -> bool {
        self.call.flight.expiry.ignore_upstream_cancellation();
        let (successes, failures) = self.flight().success_and_failure_counts();
        successes + failures < self.size() && !self.flight().is_past_deadline()
    }
}

impl<Resp> Unpin for Replies<Resp> {}

impl<Resp> FusedStream for Replies<Resp> {
    fn is_terminated(&self) -> bool {
        self.has_call_ended && self.buffered_results.len() == 0
    }
}

impl_debug! { Replies<Resp>, |replies| size = replies.size(), ended = replies.has_call_ended }

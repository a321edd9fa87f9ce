//! The replies of a call that was sent, one by one.

use std::collections::BTreeMap;
use std::future::{poll_fn, ready};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use futures_util::stream::{FusedStream, StreamExt};
use tokio::task::coop::poll_proceed;

use crate::call::correctable::Correctable;
use crate::call::flight::Call;
use crate::call::future::QuorumFuture;
use crate::call::terminal::terminals;
use crate::error::{NodeError, QuorumErrorKind};
use crate::id::{AsNodeId, NodeId};
use crate::link::entry::Look;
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
    /// Items to yield before anything else: the last replies and errors of a call that has ended, or failures
    /// that a terminal took earlier.
    next: std::vec::IntoIter<(NodeId, Result<Resp, NodeError>)>,
    /// The nodes whose first reply was read and was a success, for a terminal that is used afterwards.
    succeeded: Vec<NodeId>,
    /// The errors that were read, one for each node.
    failures: Vec<NodeError>,
    /// Why the call had to end before all nodes had replied.
    overdue: Option<QuorumErrorKind>,
    ended: bool,
    /// Whether the call has let other tasks run, or has been charged for not doing so.
    has_given_way: bool,
}

impl<Resp> Replies<Resp> {
    #[inline]
    pub(crate) fn new(call: Call<Resp>) -> Self {
        let (next, succeeded, failures) = (Vec::new().into_iter(), Vec::new(), Vec::new());
        Self { call, next, succeeded, failures, overdue: None, ended: false, has_given_way: false }
    }

    /// How many nodes were called.
    pub fn size(&self) -> usize {
        self.call.size()
    }

    /// Waits for the next reply; `None` after the last. The same as `next` of futures' `StreamExt`.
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
        poll_fn(|cx| self.call.poll_reached(cx)).await;
    }

    /// Only the successful replies, in order of arrival.
    pub fn successes(self) -> impl Stream<Item = (NodeId, Resp)> + Unpin {
        self.filter_map(|reply| ready(reply.result.ok().map(|value| (reply.node, value))))
    }

    /// Only the replies and errors of one node. Useful for streaming calls.
    pub fn of_node(self, node: impl AsNodeId) -> impl Stream<Item = Result<Resp, NodeError>> + Unpin {
        let node = node.number();
        self.filter_map(move |reply| ready((reply.node.get() == node).then_some(reply.result)))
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
            // Not `next`, which records how the call ended: that is up to `detach` below.
            let Some(reply) = poll_fn(|cx| self.poll_reply(cx)).await else { return successes };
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

    /// Ends the call. Returns what has arrived and was not read; the caller has to account for it.
    pub(crate) fn close(&mut self) -> impl Iterator<Item = (NodeId, Result<Resp, NodeError>)> + use<Resp> {
        let mut all: Vec<_> = mem::take(&mut self.next).collect();
        for reply in self.call.close() {
            let node = self.call.node(reply.target);
            all.extend(self.call.receive(reply).map(|reply| (node, reply)));
        }
        all.into_iter()
    }

    /// Yields the failures that a terminal took earlier once more, before all other items.
    pub(crate) fn with_failures(mut self, failures: Vec<NodeError>) -> Self {
        let failures = failures.into_iter().map(|error| (error.node(), Err(error)));
        self.next = failures.chain(self.next).collect::<Vec<_>>().into_iter();
        self
    }

    /// The kind of the error if the call ends without a result.
    pub(crate) fn failure(&self) -> QuorumErrorKind {
        self.overdue.unwrap_or_else(|| self.call.failure())
    }

    pub(crate) fn call(&self) -> &Call<Resp> {
        &self.call
    }

    pub(crate) fn call_mut(&mut self) -> &mut Call<Resp> {
        &mut self.call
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
        QuorumFuture::sent(self, rule, failures)
    }

    /// Returns a result that improves with each reply, up to `level` replies.
    pub fn correctable(self, level: usize) -> Correctable<Resp> {
        Correctable::new(self, level)
    }

    /// Replies that were already read count towards the quorum, but their values are gone. So the value has to come
    /// from one more reply.
    #[inline]
    fn reach(self, quorum: Quorum) -> QuorumFuture<(), Resp> {
        let failed = self.failures.iter().map(|error| (error.node(), false));
        let read = self.succeeded.iter().map(|node| (*node, true)).chain(failed).collect();
        self.decide(FirstReply::new(quorum, read))
    }

    /// The next reply or error of a node, including those that interceptors have
    /// [left out](NodeError::was_left_out).
    #[inline(always)]
    pub(crate) fn poll_received(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<(NodeId, Result<Resp, NodeError>)>> {
        let Poll::Ready(next) = self.poll_call(cx) else {
            self.has_given_way = true;
            return Poll::Pending;
        };
        if !matches!(next, Some((_, Ok(_)))) && self.poll_give_way(cx).is_pending() {
            self.next = next.into_iter().chain(mem::take(&mut self.next)).collect::<Vec<_>>().into_iter();
            return Poll::Pending;
        }
        Poll::Ready(next)
    }

    /// Charges a call that fails without waiting to the budget of its task. Otherwise, a caller that repeats it at once
    /// would keep timers and dialling from running.
    pub(super) fn poll_give_way(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !mem::replace(&mut self.has_given_way, true) {
            ready!(poll_proceed(cx)).made_progress();
        }
        Poll::Ready(())
    }

    #[inline(always)]
    fn poll_call(&mut self, cx: &mut Context<'_>) -> Poll<Option<(NodeId, Result<Resp, NodeError>)>> {
        loop {
            if let Some(next) = self.next.next() {
                return Poll::Ready(Some(next));
            }
            if self.ended {
                return Poll::Ready(None);
            }
            if self.call.is_streaming() && self.call.is_late() && self.call.is_open() {
                // A node may reply faster than the caller reads, so that there is always one more.
                self.end(QuorumErrorKind::DeadlineExceeded);
                continue;
            }
            match self.call.look(cx.waker()) {
                Look::Reply(reply) => {
                    if self.call.is_streaming() {
                        self.call.read(&reply);
                    }
                    let node = self.call.node(reply.target);
                    if let Some(reply) = self.call.receive(reply) {
                        return Poll::Ready(Some((node, reply)));
                    }
                }
                Look::Done => {
                    let left_behind = self.call.take_left_behind();
                    self.next = self.pass(left_behind).into_iter();
                    self.ended = true;
                    // If too many nodes have failed, others may still be at work. The call stays open until the error has
                    // named them.
                    if !self.call.is_open() {
                        self.call.end();
                    }
                }
                Look::Wait => {
                    let overdue = ready!(self.call.poll_overdue(cx));
                    self.end(overdue);
                }
            }
        }
    }

    /// Ends a call that is overdue. Replies that have already arrived still count, so that none is lost between two
    /// polls (I6). Each node that has not answered has failed.
    #[cold]
    fn end(&mut self, overdue: QuorumErrorKind) {
        let mut last: Vec<_> = self.close().collect();
        let (_, rest) = overdue.given(&[]);
        let unsettled = self.call.unsettled(&rest);
        last.extend(self.pass(unsettled));
        self.call.end();
        (self.next, self.overdue, self.ended) = (last.into_iter(), Some(overdue), true);
    }

    /// Passes the errors of nodes that have not answered through the interceptors.
    fn pass(&mut self, errors: Vec<(usize, NodeError)>) -> Vec<(NodeId, Result<Resp, NodeError>)> {
        let pass = |(target, error)| Some((self.call.node(target), self.call.pass(target, Err(error))?));
        errors.into_iter().filter_map(pass).collect()
    }

    /// The next reply or error, without those that were left out.
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<NodeReply<Resp>>> {
        loop {
            let Some((node, result)) = ready!(self.poll_received(cx)) else { return Poll::Ready(None) };
            match &result {
                Err(error) => error.clone().replace_in(&mut self.failures),
                Ok(_) if self.succeeded.contains(&node) => {}
                Ok(_) if self.failures.iter().any(|error| error.node() == node) => {}
                Ok(_) => self.succeeded.push(node),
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
        let reply = ready!(self.poll_reply(cx));
        if self.ended {
            // Recorded now, because the caller may keep the replies for a long time. Terminals record their own
            // outcome.
            self.call.record_outcome(CallOutcome::Ended);
        }
        Poll::Ready(reply)
    }
}

impl<Resp> Unpin for Replies<Resp> {}

impl<Resp> FusedStream for Replies<Resp> {
    fn is_terminated(&self) -> bool {
        self.ended && self.next.len() == 0
    }
}

impl_debug! { Replies<Resp>, |replies| size = replies.size(), ended = replies.ended }

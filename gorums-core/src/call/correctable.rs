//! A result that improves as more replies arrive.
//!
//! Based on "Incremental Consistency Guarantees for Replicated Objects" (Guerraoui, Pavlovic, Seredinschi, OSDI 2016),
//! as in Go Gorums: the level is the number of replies so far.

use std::fmt::Debug;
use std::future::poll_fn;
use std::mem;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use tokio::task::coop::unconstrained;

use crate::call::reader::Reader;
use crate::call::replies::Replies;
use crate::call::stage::NO_RULE;
use crate::cooperation::cooperate;
use crate::error::{NodeError, QuorumError};

/// A call whose result improves with each reply. The *level* is the number of successful replies so far, and
/// the value is the latest of them.
///
/// ```
/// # trait Register { fn read(&self, _: ()) -> gorums::QuorumCall<(), u64>; }
/// # async fn run(nodes: impl Register) -> Result<(), gorums::QuorumError> {
/// let mut value = nodes.read(()).correctable(3);
/// println!("at first: {}", value.wait_for(1).await?);
/// println!("after three replies: {}", value.done().await?);
/// # Ok(()) }
/// ```
///
/// Nothing runs in the background: each method processes the replies that have arrived when you call it. Dropping the
/// `Correctable` cancels the call.
#[must_use = "dropping it cancels the call"]
pub struct Correctable<Resp> {
    /// The source of further replies; `None` once the call has failed.
    replies: Option<Replies<Resp>>,
    target_level: usize,
    level: usize,
    latest_reply: Option<Resp>,
    failures: Vec<NodeError>,
    error: Option<QuorumError>,
}

impl<Resp> Correctable<Resp> {
    pub(crate) fn new(replies: Replies<Resp>, target_level: usize) -> Self {
        // Skip older unread replies only if there are no interceptors, which have to see every reply.
        if !replies.reader.is_intercepted {
            replies.reader.keep_only_newest_replies();
        }
        Self {
            replies: Some(replies),
            target_level,
            level: 0,
            latest_reply: None,
            failures: Vec::new(),
            error: None,
        }
    }

    /// The number of successful replies so far. It starts at 0 and never falls.
    pub fn level(&mut self) -> usize {
        self.record_arrived_replies();
        self.level
    }

    /// The latest reply; `None` before the first.
    pub fn latest(&mut self) -> Option<&Resp> {
        self.record_arrived_replies();
        self.latest_reply.as_ref()
    }

    /// Whether the last level was reached, or can no longer be reached.
    pub fn is_done(&mut self) -> bool {
        self.record_arrived_replies();
        self.replies.is_none()
            || self.level >= self.target_level
            || self.is_level_unreachable(self.target_level)
    }

    /// Waits until the level is at least `level`, and returns the latest reply.
    ///
    /// # Errors
    ///
    /// The level was not reached: the deadline passed, every node has answered or failed, or `level` is higher
    /// than the last level of the call.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again; no reply is lost.
    pub async fn wait_for(&mut self, level: usize) -> Result<&Resp, QuorumError> {
        let level = level.max(1);
        poll_fn(|cx| self.poll_until_level(cx, Some(level))).await;
        cooperate().await;
        match (&self.latest_reply, &self.error) {
            (Some(latest), _) if self.level >= level => Ok(latest),
            (_, Some(error)) => Err(error.clone()),
            _ => unreachable!("a call that does not reach a level ends with an error"),
        }
    }

    /// Waits until the last level is reached, and returns the latest reply.
    ///
    /// # Errors
    ///
    /// The last level was not reached: the deadline passed, or every node has answered or failed.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again; no reply is lost.
    pub async fn done(&mut self) -> Result<&Resp, QuorumError> {
        self.wait_for(self.target_level).await
    }

    /// Records the replies that have already arrived, without waiting for more.
    fn record_arrived_replies(&mut self) {
        // Bypass Tokio's cooperative budget, which could otherwise hide replies that have already arrived.
        unconstrained(poll_fn(|cx| self.poll_until_level(cx, None))).now_or_never();
    }

    /// Whether so many nodes have failed that the call can no longer get `level` successful replies.
    fn is_level_unreachable(&self, level: usize) -> bool {
        let one_each = self.replies.as_ref().filter(|replies| !replies.flight().is_streaming());
        one_each.is_some_and(|replies| replies.size() < self.failures.len() + level.min(self.target_level))
    }

    /// Takes replies until the level, if one is given, is reached or out of reach, or until the call has ended.
    fn poll_until_level(&mut self, cx: &mut Context<'_>, level: Option<usize>) -> Poll<()> {
        loop {
            let is_out_of_reach = level.is_some_and(|level| self.is_level_unreachable(level));
            let needed = self.target_level.max(level.unwrap_or(0));
            let Some(replies) = &mut self.replies else { return Poll::Ready(()) };
            let is_last = self.level >= self.target_level;
            if is_last {
                ready!(replies.flight_mut().poll_succeed(cx));
            }
            if level.map_or(is_last, |level| self.level >= level) {
                return Poll::Ready(());
            }
            if is_out_of_reach {
                ready!(replies.reader.cooperation.poll_spend(cx));
            }
            if is_last || is_out_of_reach {
                self.fail(needed);
                return Poll::Ready(());
            }
            match ready!(replies.poll_with(Reader::poll_result, NO_RULE, cx)) {
                Some(reply) => self.record_reply(reply.result),
                None => self.fail(needed),
            }
        }
    }

    fn record_reply(&mut self, reply: Result<Resp, NodeError>) {
        match reply {
            Ok(value) => {
                let unintercepted = self.replies.as_mut().filter(|replies| !replies.reader.is_intercepted);
                let replaced = unintercepted.map_or(0, |replies| replies.reader.take_replaced_count());
                self.level += 1 + replaced;
                self.latest_reply = Some(value);
            }
            Err(error) => error.replace_in(&mut self.failures),
        }
    }

    /// Ends the call with an error, because it cannot reach the level `needed_level`.
    fn fail(&mut self, needed_level: usize) {
        let Some(mut replies) = self.replies.take() else { return };
        replies.close().into_iter().for_each(|reply| self.record_reply(reply));
        // Count the successes that were read before this `Correctable` existed. The error includes them, but `level`
        // does not.
        let before = replies.flight().success_and_failure_counts().0.saturating_sub(self.level);
        self.error = Some(replies.fail(before + needed_level, mem::take(&mut self.failures)));
    }
}

impl_debug! { Correctable<Resp: Debug>, |value| level = value.level, target = value.target_level, latest = value.latest_reply }

//! Feeds a rule with the results of the functions.

use std::fmt;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{FutureExt, Stream};
use tokio::task::coop::poll_proceed;
use tokio::time::{Sleep, sleep};

use crate::call::each::run::Run;
use crate::error::{NodeError, QuorumError};
use crate::quorum::function::NodeReply;
use crate::quorum::{FirstReply, QuorumRule, Verdict};

/// The future of an [`Each`](crate::Each). It resolves to the output of its rule.
///
/// # Errors
///
/// Those of a [`QuorumFuture`](crate::QuorumFuture).
///
/// # Cancel safety
///
/// Dropping it before the rule has decided drops the functions of all nodes.
#[must_use = "futures do nothing unless awaited"]
pub struct EachFuture<'a, T: 'static, R = FirstReply<T>> {
    /// Taken when there is a result.
    call: Option<(Run<'a, T>, R)>,
    /// `None` before the start.
    verdict: Option<Verdict>,
    errors: Vec<NodeError>,
    grace: Duration,
    grace_ends: Option<Pin<Box<Sleep>>>,
    patience_ends: Option<Pin<Box<Sleep>>>,
    /// The caller drives the stragglers, so they need no room.
    keeps_stragglers: bool,
}

type Outcome<'a, T, O> = Result<(O, Stragglers<'a, T>), QuorumError>;

impl<'a, T, R: QuorumRule<T>> EachFuture<'a, T, R> {
    pub(super) fn new(run: Run<'a, T>, rule: R) -> Self {
        Self {
            call: Some((run, rule)),
            verdict: None,
            errors: Vec::new(),
            grace: Duration::ZERO,
            grace_ends: None,
            patience_ends: None,
            keeps_stragglers: false,
        }
    }

    /// After the rule has decided, waits up to `grace` longer for the results of other nodes.
    pub fn grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Waits until the rule has decided, and returns its output with the nodes that have not succeeded yet.
    pub async fn with_stragglers(mut self) -> Result<(R::Output, Stragglers<'a, T>), QuorumError> {
        self.keeps_stragglers = true;
        poll_fn(|cx| self.poll_outcome(cx)).await
    }

    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Outcome<'a, T, R::Output>> {
        ready!(self.poll_verdict(cx));
        let Some((mut run, rule)) = self.call.take() else { return Poll::Pending };
        run.queued.extend(mem::take(&mut self.errors));
        let needed = rule.counts().map_or(0, |quorum| quorum.needed(run.ids.len()));
        let reason = match self.verdict.take() {
            Some(Verdict::Impossible(reason)) => Some(reason),
            _ => None,
        };
        if let Some(output) = rule.output().filter(|_| reason.is_none()) {
            return Poll::Ready(Ok((output, Stragglers(run))));
        }
        run.stop(&run.failure.given(&[]).1);
        let (counts, errors) = ((needed, run.successes, run.ids.len()), mem::take(&mut run.queued).into());
        Poll::Ready(Err(QuorumError::new(run.failure, "each", counts, errors).because(reason)))
    }

    /// Ready when there is nothing more to wait for.
    fn poll_verdict(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some((run, rule)) = &mut self.call else { return Poll::Pending };
        let verdict = self.verdict.get_or_insert_with(|| {
            let verdict = rule.begin(&run.ids);
            if !matches!(verdict, Verdict::Impossible(_)) {
                run.start(rule.counts(), &|nodes, has| rule.would_decide(nodes, has));
            }
            verdict
        });
        loop {
            let is_over = match verdict {
                Verdict::Undecided => false,
                Verdict::Impossible(_) => {
                    // It may not have waited: let other tasks run, in case the caller repeats it at once.
                    ready!(poll_proceed(cx)).made_progress();
                    true
                }
                Verdict::Decided => {
                    let patience = run.succeed();
                    has_passed(self.grace, &mut self.grace_ends, cx)
                        && (self.keeps_stragglers
                            || run.has_room()
                            || has_passed(patience, &mut self.patience_ends, cx))
                }
            };
            let next = if is_over { None } else { ready!(run.poll_next(cx)) };
            let Some(NodeReply { node, result }) = next else { return Poll::Ready(()) };
            if let Err(error) = &result {
                self.errors.push(error.clone());
                run.replace(&self.errors, &|nodes, has| rule.would_decide(nodes, has));
            }
            let next = rule.reply(node, result);
            if *verdict == Verdict::Undecided {
                *verdict = next;
            }
        }
    }
}

/// Whether `time` has passed since this was first asked.
fn has_passed(time: Duration, timer: &mut Option<Pin<Box<Sleep>>>, cx: &mut Context<'_>) -> bool {
    time.is_zero() || timer.get_or_insert_with(|| Box::pin(sleep(time))).poll_unpin(cx).is_ready()
}

impl<T, R> Unpin for EachFuture<'_, T, R> {}

impl<T, R: QuorumRule<T>> Future for EachFuture<'_, T, R> {
    type Output = Result<R::Output, QuorumError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_outcome(cx).map_ok(|(output, _)| output)
    }
}

impl<T, R> fmt::Debug for EachFuture<'_, T, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EachFuture").field(&self.verdict).finish()
    }
}

/// One result for each node that had not succeeded when an [`Each`](crate::Each) did.
///
/// Their functions run and are retried only while you wait for the next result. If you drop this, those that run go on in
/// the background, without retries.
pub struct Stragglers<'a, T: 'static>(Run<'a, T>);

impl<T> Stragglers<'_, T> {
    /// Waits for the next result; `None` after the last.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future and call this again; no result is lost.
    pub async fn next(&mut self) -> Option<NodeReply<T>> {
        poll_fn(|cx| self.0.poll_next(cx)).await
    }
}

impl<T> Stream for Stragglers<'_, T> {
    type Item = NodeReply<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(cx)
    }
}

impl<T> fmt::Debug for Stragglers<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stragglers").finish_non_exhaustive()
    }
}

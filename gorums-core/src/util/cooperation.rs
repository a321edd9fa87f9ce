//! Lets other tasks run now and then, in a loop whose futures are all ready at once.

use std::future::poll_fn;
use std::mem;
use std::task::{Context, Poll, ready};

use tokio::task::coop::{has_budget_remaining, poll_proceed};

/// Spends one unit of Tokio's cooperative budget before a future returns, unless that future has had to wait anyway.
///
/// It yields at most once. So the future gets on even if another one in its task always uses up the budget.
#[derive(Default)]
pub(crate) struct Cooperation {
    is_done: bool,
}

impl Cooperation {
    /// Records that the future has returned `Pending`, so that other tasks have had their turn.
    pub(crate) fn record_wait(&mut self) {
        self.is_done = true;
    }

    #[inline]
    pub(crate) fn poll_spend(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if mem::replace(&mut self.is_done, true) || try_spend(cx) {
            return Poll::Ready(());
        }
        // Tokio would put this wake-up off until the task has returned, which it never does while it waits in a `block_on`.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Like [`poll_spend`](Self::poll_spend), for a stream: the next item costs a unit again.
    #[inline]
    pub(crate) fn poll_spend_for_item(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.poll_spend(cx));
        self.is_done = false;
        Poll::Ready(())
    }
}

/// Spends one unit of the budget, unless it is the last one.
///
/// Without any budget, Tokio's timers and channels wait for the task to return. The last unit keeps them working inside a `block_on`.
#[inline]
fn try_spend(cx: &mut Context<'_>) -> bool {
    if has_budget_remaining()
        && let Poll::Ready(unit) = poll_proceed(cx)
        && has_budget_remaining()
    {
        // Otherwise, dropping it gives the unit back.
        unit.made_progress();
        return true;
    }
    false
}

/// Spends one unit of the budget in an async function. See [`Cooperation`].
pub(crate) async fn cooperate() {
    let mut cooperation = Cooperation::default();
    poll_fn(|cx| cooperation.poll_spend(cx)).await;
}

//! When a call has to end without its replies: at its deadline, when nobody waits any more for the handler that made it,
//! or when it waits for the turn that this handler holds.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::time::{Instant, sleep_until};

use crate::call::flight::Call;
use crate::error::{Fault, NodeErrorKind, QuorumErrorKind};
use crate::link::entry::{Entry, Progress};
use crate::link::handling;
use crate::link::queue::Awaits;

impl<Resp> Call<Resp> {
    /// Ready when the call has to end, with the reason. Poll it only after the call has [looked](Self::look) for
    /// replies and found none.
    #[inline]
    pub(crate) fn poll_overdue(&mut self, cx: &mut Context<'_>) -> Poll<QuorumErrorKind> {
        // A refused call ends with its pause, which comes first.
        if self.id.is_none() && self.is_refused() {
            return Poll::Pending;
        }
        if let Some(deadline) = self.deadline
            && self.poll_deadline(deadline, cx).is_ready()
        {
            return Poll::Ready(QuorumErrorKind::DeadlineExceeded);
        }
        match &mut self.caller_gone {
            Some(gone) => gone.as_mut().poll(cx).map(|()| QuorumErrorKind::Cancelled),
            None => Poll::Pending,
        }
    }

    #[inline]
    fn poll_deadline(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        // Most calls end long before their deadline, and never need a timer.
        if self.timer.is_none() && self.pool().is_some_and(|pool| pool.wakes_before(deadline)) {
            return Poll::Pending;
        }
        self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline))).as_mut().poll(cx)
    }

    /// Fails the call on this process's own node if the call waits for no other node, and the own node cannot start the
    /// request before the calling handler returns or releases its turn. Returns whether the call was failed.
    pub(crate) fn fail_if_own_turn_is_held(&self) -> bool {
        // A message is handed over whoever has the turn.
        if self.awaits == Awaits::Handover {
            return false;
        }
        let Some((own, status)) = handling::own_turn_held() else { return false };
        let waits = |entry: &mut Entry| {
            let target = entry.only_open()?;
            Arc::ptr_eq(&own, self.target(target).channel()).then(|| entry.progress(target))
        };
        let Some(progress) = self.with(waits).flatten() else { return false };
        let Some(id) = self.id else { return false };
        own.pool().pending().fail(id, own.ordinal(), Fault::unsent(NodeErrorKind::Status(status), None));
        if matches!(progress, Progress::Sent(_)) {
            own.cancel(id);
        } else {
            own.give_up(id, 0);
        }
        true
    }
}

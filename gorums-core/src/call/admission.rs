//! The part of a call in [admission control](crate::link::admission): it is refused, or reports how long it took.

use std::task::{Context, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::call::flight::{CLOCKS_DIFFER, Call};
use crate::link::admission::Ticket;
use crate::link::entry::Look;

impl<Resp> Call<Resp> {
    /// Fails the call at every node, after a pause.
    #[cold]
    pub(super) fn refuse(&mut self, timeout: Duration) {
        self.targets.iter().for_each(|node| node.counters().refused());
        self.left_behind = (0..self.size()).collect();
        // `send` may be called outside of a runtime.
        self.timer =
            tokio::runtime::Handle::try_current().is_ok().then(|| Box::pin(sleep(Ticket::pause(timeout))));
    }

    pub(super) fn is_refused(&self) -> bool {
        self.ticket.as_ref().is_some_and(Ticket::is_refused)
    }

    /// What the caller of a call sees that is not in flight.
    #[cold]
    pub(super) fn look_refused(&mut self, waker: &Waker) -> Look {
        let cx = &mut Context::from_waker(waker);
        let pauses = self.is_refused()
            && self.timer.as_mut().is_some_and(|pause| pause.as_mut().poll(cx).is_pending());
        if pauses { Look::Wait } else { Look::Done }
    }

    /// Reports the end of the call. Its last reply came at `answered`, and `is_complete` says that it needed no more.
    #[inline(always)]
    pub(super) fn end_ticket(&mut self, answered: Option<Instant>, is_complete: bool) {
        let (Some(ticket), Some(deadline)) = (self.ticket.take(), self.deadline) else { return };
        if is_complete && self.counts.successes > 0 {
            return ticket.end(answered, deadline);
        }
        let now = Instant::now();
        if now + CLOCKS_DIFFER >= deadline {
            ticket.end(Some(deadline), deadline);
        } else if !is_complete && self.counts() == (0, 0) {
            ticket.abandon(now, deadline);
        } else {
            ticket.end(answered, deadline);
        }
    }
}

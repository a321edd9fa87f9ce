//! Looks after the requests that wait for their turn: finds out why they wait for long, makes room for them, and drops them at
//! their deadlines. One timer serves all of this.

use std::task::Context;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use super::{Dispatcher, EXPIRED, expired};
use crate::error::never_started;
use crate::link::stream::serving::MAX_REPLY_BYTES;
use crate::server::dispatch::delay::Delay;
use crate::server::dispatch::session::RepeatedStatus;
use crate::server::handler::Handler;

/// A handler that keeps requests waiting for this long after its deadline is taken to hang. It is the default timeout of calls.
const OVERDUE: Duration = Duration::from_secs(5);

/// Requests are dropped this long after the earliest deadline, and at most this often: each sweep looks at all of them.
const SWEEP_INTERVAL: Duration = Duration::from_millis(10);

impl Dispatcher {
    /// Sweeps if that is due. Otherwise, `cx` is woken when it is.
    pub(super) fn sweep_if_due(&mut self, cx: &mut Context<'_>) {
        while let Some(due) = self.next_sweep()
            && self.sweep_timer.poll_at(Some(due), cx).is_ready()
        {
            let now = *self.last_sweep.insert(Instant::now());
            let has_long_wait = self.waiting.find_long_wait(now);
            self.delay = self.delay_by_turn_holder().filter(|_| has_long_wait);
            self.warn_if_overdue(now);
            if !self.session.has_room_for_handler() {
                self.watches.evict(self.session.handler_limit(), now);
            }
            self.drop_expired(now);
        }
        if self.waiting.is_empty() {
            self.delay = None;
        }
    }

    fn next_sweep(&mut self) -> Option<Instant> {
        // A sweep could not answer a caller that does not read.
        self.sweep_awaits_room = !self.waiting.is_empty() && self.session.reply_bytes() >= MAX_REPLY_BYTES;
        if self.waiting.is_empty() || self.sweep_awaits_room {
            return None;
        }
        let eviction = self.watches.next_eviction(self.session.handler_limit());
        let eviction = eviction.filter(|_| !self.session.has_room_for_handler());
        let earliest = [
            self.waiting.earliest_deadline(),
            self.waiting.earliest_half_time(),
            self.overdue_at(),
            eviction,
        ]
        .into_iter()
        .flatten()
        .min()?;
        self.last_sweep.map_or(earliest, |last| last.max(earliest)).checked_add(SWEEP_INTERVAL)
    }

    fn last_handler(&self) -> Option<&Handler> {
        Some(self.methods.as_ref()?.handler(self.last?))
    }

    fn delay_by_turn_holder(&self) -> Option<Delay> {
        let handler = self.last_handler().filter(|_| self.session.turn() != self.next)?;
        Some(handler.reached_limit().unwrap_or(Delay::Turn { method: handler.name() }))
    }

    /// When the handler that holds the turn is overdue; `None` if there is none, or the log has shown it already.
    fn overdue_at(&self) -> Option<Instant> {
        let (turn, deadline) = self.last_spawned?;
        deadline.checked_add(OVERDUE).filter(|_| self.session.turn() == turn)
    }

    fn warn_if_overdue(&mut self, now: Instant) {
        if self.overdue_at().is_some_and(|at| now >= at) {
            self.last_spawned = None;
            let (peer, method) = (self.session.channel().address(), self.last_handler().map(Handler::name));
            tracing::warn!(
                %peer,
                method,
                "handler holds up its client long after its deadline: let it await `ctx.cancelled()`, or set `drop_abandoned_handlers`"
            );
        }
    }

    /// Drops and answers the waiting requests whose deadlines have passed, so that their sender may send others.
    fn drop_expired(&mut self, now: Instant) {
        let (session, answer, mut count) =
            (&self.session, RepeatedStatus::new(self.expiry_status()), 0_usize);
        let waiting = self.waiting.len();
        self.waiting.expire(now, |request| {
            // The answers to a caller that does not read must not pile up.
            let has_room = session.reply_bytes() < MAX_REPLY_BYTES;
            if has_room {
                session.reply_repeated(request.id, request.content.method(), &answer);
                if session.is_closed() {
                    self.expired_requests.record(request.id);
                }
                count += 1;
                self.reporter.record_loss(request, now, waiting - count);
            }
            has_room
        });
        if count > 0 {
            let (peer, reason) = (session.channel().address(), answer.status.message());
            tracing::debug!(%peer, count, reason, "dropped waiting requests");
        }
    }

    /// The answer to a request that expires while it waits.
    fn expiry_status(&self) -> Status {
        if !self.session.has_room_for_handler() {
            let limit = self.session.handler_limit();
            return never_started(format!(
                "{EXPIRED}, because `max_concurrent_requests` ({limit}) was reached"
            ));
        }
        match self.delay {
            Some(limit @ Delay::Limit { .. }) => never_started(format!("{EXPIRED}: {limit}")),
            _ => expired(self.last_handler().map(Handler::name)),
        }
    }
}

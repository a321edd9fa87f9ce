//! Wakes calls when their deadlines are near.
//!
//! A timer per call would account for a tenth of the call's total cost, and most calls end long before their
//! deadlines. Instead, a pool's calls share one clock. While calls are in flight, the clock scans them twice
//! per second and wakes those whose deadlines are near, which then set their own timers. Calls on a different
//! runtime always set their own timers, because the clock's runtime may not be running.

use std::hash::BuildHasher;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::fast::FixedState;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::Pool;
use crate::link::calls::entry::Entry;

const TICK: Duration = Duration::from_millis(500);
/// A call whose deadline is at most this far away (two ticks) needs its own timer, because the shared clock
/// is too coarse.
const NEAR_DEADLINE: Duration = Duration::from_secs(1);

impl Pool {
    /// Tries to have the pool's shared clock wake a
    /// [registered](crate::link::calls::pending::PendingTable::register) call before `deadline`, starting the
    /// clock if needed. Returns false if the call needs its own timer.
    pub(crate) fn try_schedule_wake_before(self: &Arc<Self>, deadline: Instant) -> bool {
        if deadline <= Instant::now() + NEAR_DEADLINE {
            return false;
        }

        let runtime = current_runtime_id();
        match self.clock_runtime_id.load(Relaxed) {
            0 => self.try_start_clock(runtime),
            clock => clock == runtime,
        }
    }

    #[cold]
    fn try_start_clock(self: &Arc<Self>, runtime: u64) -> bool {
        let should_start = !self.close_token.is_cancelled()
            && self.clock_runtime_id.compare_exchange(0, runtime, Relaxed, Relaxed).is_ok();
        if should_start {
            self.spawn(run_clock(ClockGuard(Arc::downgrade(self))));
        }
        should_start
    }
}

/// Returns a non-zero id for the current Tokio runtime. The id is a hash, because Tokio's runtime ids are
/// opaque.
fn current_runtime_id() -> u64 {
    FixedState::default().hash_one(Handle::current().id()).max(1)
}

async fn run_clock(clock: ClockGuard) {
    let Some(closing) = clock.0.upgrade().map(|pool| pool.close_token.clone()) else { return };
    loop {
        tokio::select! {
            biased;
            () = closing.cancelled() => return,
            () = sleep(TICK) => {}
        }

        let Some(pool) = clock.0.upgrade() else { return };
        let horizon = Instant::now() + NEAR_DEADLINE;
        pool.pending_calls.wake_selected_callers(&|entry| entry.waker_once_if_deadline_near(horizon));
        if pool.pending_calls.calls_in_flight() == 0 {
            return;
        }
    }
}

/// Marks the pool's clock as stopped when the clock task ends or is dropped. It wakes all waiting calls, so
/// that each sets its own timer or restarts the clock.
struct ClockGuard(Weak<Pool>);

impl Drop for ClockGuard {
    fn drop(&mut self) {
        if let Some(pool) = self.0.upgrade() {
            pool.clock_runtime_id.store(0, Relaxed);
            pool.pending_calls.wake_selected_callers(&Entry::caller_waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::configuration::QuorumTarget;
    use crate::link::node::Node;
    use crate::method::{CallType, Method};
    use crate::{Configuration, QuorumErrorKind};

    const ASK: Method<String, String> = Method::prost("test.Ask", CallType::QuorumCall);
    const MS: Duration = Duration::from_millis(1);

    /// Calls nodes that never reply, and returns how long the call took to time out.
    async fn unanswered(nodes: &Configuration, timeout: Duration) -> Duration {
        let start = Instant::now();
        let call = QuorumTarget::quorum_call(nodes, &ASK, String::new()).timeout(timeout);
        let error = call.majority().await.unwrap_err();
        assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded);
        start.elapsed()
    }

    /// Deadlines are accurate to the millisecond, however near or far they are, and whether or not the clock
    /// is already running (G8).
    #[tokio::test(start_paused = true)]
    async fn calls_end_at_their_deadlines() {
        let nodes = Node::detached(3);
        let timeouts = [1, 999, 1_000, 1_001, 1_499, 1_501, 5_000, 3_600_000].map(|timeout| timeout * MS);

        for timeout in timeouts {
            assert_eq!(unanswered(&nodes, timeout).await, timeout);
        }

        let concurrent = timeouts.map(|timeout| unanswered(&nodes, timeout));
        assert_eq!(futures_util::future::join_all(concurrent).await, timeouts);

        sleep(TICK).await;
        assert_eq!(nodes.pool().tasks.len(), 0, "the clock should have stopped");
    }

    /// Calls fall back to their own timers if the clock stops, or if it runs on another runtime.
    #[test]
    fn calls_time_out_when_clock_is_unavailable() {
        let runtime =
            || tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();

        // The clock stops while a call is waiting.
        let nodes = Node::detached(3);
        runtime().unwrap().block_on(async {
            let close_pool = async {
                sleep(1_234 * MS).await;
                nodes.pool().close_token.cancel();
            };
            let (elapsed, ()) = tokio::join!(unanswered(&nodes, 10_000 * MS), close_pool);
            assert_eq!(elapsed, 10_000 * MS);
        });

        // The clock starts on a runtime that is never driven again.
        let nodes = Node::detached(3);
        let idle_runtime = runtime().unwrap();
        let mut starts_clock = Box::pin(unanswered(&nodes, 10_000 * MS));
        idle_runtime.block_on(async { assert!(starts_clock.as_mut().now_or_never().is_none()) });
        runtime().unwrap().block_on(async { assert_eq!(unanswered(&nodes, 10_000 * MS).await, 10_000 * MS) });
    }
}

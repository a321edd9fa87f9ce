//! The load reports that a node sends, and the wait that a quorum call has to expect from them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::Channel;
use crate::error::Source;
use crate::sync::Mutex;
use crate::wire::LoadReport;

/// The last report on the current stream of a channel.
#[derive(Default)]
pub(super) struct ReportedLoad {
    report: Mutex<LoadReport>,
    /// Whether `report` contains a wait. Every call checks this flag, to avoid locking `report`.
    has_wait: AtomicBool,
}

/// The cause of a timeout if the node had reached its limit of concurrent handlers for this caller.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node runs as many handlers for this caller as its `max_concurrent_requests` of {limit} allows: raise that \
     limit, or give long calls such as streams an order key of their own"
)]
struct HandlerLimitReached {
    limit: u64,
}

impl Channel {
    pub(crate) fn set_load(&self, report: LoadReport) {
        self.counters().set_reported_wait(self.order_key, Duration::from_micros(report.longest_wait));
        self.load.has_wait.store(report.turn_wait > 0 || !report.method_waits.is_empty(), Relaxed);
        *self.load.report.lock() = report;
    }

    /// Whether the node reports a wait for any method.
    #[inline]
    pub(crate) fn has_reported_wait(&self) -> bool {
        self.load.has_wait.load(Relaxed)
    }

    /// How long the answer to a request of this method would be delayed, with the round trip. Zero if the node reports no wait.
    pub(crate) fn reported_wait(&self, method: Option<&str>) -> Duration {
        let wait = self.load.report.lock().wait(method);
        if wait.is_zero() { wait } else { wait.saturating_add(self.counters().round_trip()) }
    }

    /// Why requests wait at the node, if it has given a reason.
    pub(crate) fn reported_delay_cause(&self) -> Option<Source> {
        let limit = self.load.report.lock().handler_limit;
        (limit > 0).then(|| Arc::new(HandlerLimitReached { limit }) as Source)
    }
}

/// Admission uses the wait of the slowest node, capped at this multiple of the quorum's wait. So nodes of similar speed
/// all keep up, while a very slow minority cannot get all calls refused.
const MAX_SLOWEST_TO_QUORUM_WAIT_RATIO: u32 = 2;

/// Estimates, from the nodes' load reports, the wait of a call that needs `needed` of these channels.
#[inline]
pub(crate) fn quorum_wait<'a>(
    channels: impl Iterator<Item = &'a Channel> + Clone,
    method: Option<&str>,
    needed: usize,
) -> Duration {
    if !channels.clone().any(Channel::has_reported_wait) {
        return Duration::ZERO;
    }
    // Leave out disconnected nodes: they report no wait, but cannot contribute to a quorum.
    let connected = channels.filter(|channel| channel.is_up());
    let mut waits: Vec<_> = connected.map(|channel| channel.reported_wait(method)).collect();
    waits.sort_unstable();
    let of_quorum = waits.get(needed.saturating_sub(1)).copied().unwrap_or_default();
    waits
        .last()
        .map_or(of_quorum, |&longest| longest.min(of_quorum.saturating_mul(MAX_SLOWEST_TO_QUORUM_WAIT_RATIO)))
}

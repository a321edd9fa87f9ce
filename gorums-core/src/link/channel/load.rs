//! Stores the load reports that nodes send, and uses them to estimate how long a quorum call will wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use super::Channel;
use crate::balance::Slowness;
use crate::error::{Advice, Source};
use crate::overload::admission::QuorumLoad;
use crate::util::one_line::OneLine;
use crate::util::ordered::sort_by_key;
use crate::util::sync::Mutex;
use crate::wire::LoadReport;

/// The latest load report that the node has sent on the channel's current stream.
#[derive(Default)]
pub(super) struct ReportedLoad {
    report: Mutex<LoadReport>,
    /// Whether `report` shows a queueing delay at the node. Calls check this flag to avoid locking `report`.
    has_queue_delay: AtomicBool,
    /// Whether `report` has a queueing delay or a latency target.
    affects_admission: AtomicBool,
}

/// The cause of a timeout if the node had reached its limit of concurrent handlers for this caller.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node has reached its `max_concurrent_requests` of {limit} for this caller{}",
    Advice::ChangeCode("raise that limit, or give long calls such as streams their own order key").after(": ")
)]
struct HandlerLimitReached {
    limit: u64,
}

/// The cause of a timeout, as reported by the node.
#[derive(Debug, thiserror::Error)]
#[error("the node reports that {}", OneLine(.0))]
struct ReportedDelay(String);

impl Channel {
    pub(crate) fn set_load_report(&self, report: LoadReport) {
        self.endpoint.set_reported_wait(self.order_key, Duration::from_micros(report.longest_wait));

        let has_queue_delay = report.turn_wait > 0 || !report.method_waits.is_empty();
        self.reported_load.has_queue_delay.store(has_queue_delay, Relaxed);
        let affects_admission = has_queue_delay || !report.latency_targets.is_empty();
        self.reported_load.affects_admission.store(affects_admission, Relaxed);
        *self.reported_load.report.lock() = report;
    }

    /// Returns whether the node's latest load report has a queueing delay or a latency target for any method.
    pub(crate) fn affects_admission(&self) -> bool {
        self.reported_load.affects_admission.load(Relaxed)
    }

    /// Returns whether the node's latest load report shows a queueing delay for any method.
    pub(crate) fn reports_queue_delay(&self) -> bool {
        self.reported_load.has_queue_delay.load(Relaxed)
    }

    /// Returns the queueing delay that the node reports for `method`, plus one round trip. Returns zero if
    /// the node reports no delay.
    pub(crate) fn expected_reply_delay(&self, method: Option<&str>) -> Duration {
        let wait = self.reported_load.report.lock().wait(method);
        if wait.is_zero() { wait } else { wait.saturating_add(self.counters().round_trip()) }
    }

    /// Returns the latency target that the node reports for `method`, plus one round trip.
    fn latency_target(&self, method: &str) -> Option<Duration> {
        let target = self.reported_load.report.lock().latency_target(method)?;
        Some(target.saturating_add(self.counters().round_trip()))
    }

    /// Returns what the node reports about the slow requests of `method`, or `None` if it is not connected.
    pub(crate) fn reported_slowness(&self, method: &str) -> Option<Slowness> {
        let report = self.reported_load.report.lock();
        let latency = Duration::from_micros(report.method_latencies.get(method).copied().unwrap_or(0));
        let has_waste = report.wasteful_methods.iter().any(|wasteful| wasteful == method);
        self.is_up().then_some(Slowness { latency, has_waste })
    }

    /// Returns the reason the node gave for delaying requests, if any.
    pub(crate) fn reported_delay_cause(&self) -> Option<Source> {
        let report = self.reported_load.report.lock();
        if report.handler_limit > 0 {
            return Some(Arc::new(HandlerLimitReached { limit: report.handler_limit }));
        }
        (!report.delay_cause.is_empty())
            .then(|| Arc::new(ReportedDelay(report.delay_cause.clone())) as Source)
    }
}

/// Combines the load reports of these channels, for a call that needs `quorum_size` of them. If the nodes
/// state different latency targets, the longest applies.
#[inline]
pub(crate) fn quorum_load<'a>(
    channels: impl Iterator<Item = &'a Channel> + Clone,
    method: Option<&str>,
    quorum_size: usize,
) -> QuorumLoad {
    if !channels.clone().any(Channel::affects_admission) {
        return QuorumLoad::default();
    }

    let reporting = channels.clone().filter(|channel| channel.affects_admission());
    let latency_target = reporting.filter_map(|channel| channel.latency_target(method?)).max();
    QuorumLoad { queue_delay: quorum_queue_delay(channels, method, quorum_size), latency_target }
}

/// Admission control uses the slowest node's wait, capped at this multiple of the quorum's wait. Using the
/// slowest wait lets all nodes keep up if their speeds are similar. The cap prevents a very slow minority
/// from causing every call to be rejected.
const MAX_SLOWEST_TO_QUORUM_WAIT_RATIO: u32 = 2;

/// Estimates how long a call that needs `quorum_size` of these channels will wait, based on the nodes' load
/// reports.
fn quorum_queue_delay<'a>(
    channels: impl Iterator<Item = &'a Channel> + Clone,
    method: Option<&str>,
    quorum_size: usize,
) -> Duration {
    if !channels.clone().any(Channel::reports_queue_delay) {
        return Duration::ZERO;
    }

    // Fast path: a quorum of nodes reports no delay. Without this check, a persistently slow minority would
    // force every call to take the locks below.
    let without_wait =
        channels.clone().filter(|channel| channel.keeps_up() && !channel.reports_queue_delay());
    if without_wait.count() >= quorum_size.max(1) {
        return Duration::ZERO;
    }

    // Leave out disconnected nodes: they report no wait, but cannot contribute to a quorum.
    let connected = channels.filter(|channel| channel.is_up());
    let mut waits: Vec<_> = connected.map(|channel| channel.expected_reply_delay(method)).collect();
    sort_by_key(&mut waits, |wait| *wait);

    let quorum_wait = waits.get(quorum_size.saturating_sub(1)).copied().unwrap_or_default();
    let cap = quorum_wait.saturating_mul(MAX_SLOWEST_TO_QUORUM_WAIT_RATIO);
    waits.last().map_or(quorum_wait, |&longest| longest.min(cap))
}

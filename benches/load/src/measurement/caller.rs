//! The tasks that make calls, either back to back or at a fixed rate.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::jobs::Jobs;
use crate::contender::Contender;
use crate::pace::Pace;
use crate::recorder::{Phase, Recorder};

/// The latency above which a call counts as slow, meaning that the nodes have not yet recovered from a spike.
/// This is roughly the shortest delay that users notice.
const SLOW_CALL: Duration = Duration::from_millis(100);

/// The state of one calling task.
pub(super) struct Caller<C> {
    pub(super) client: Arc<C>,
    pub(super) jobs: Arc<Jobs>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) index: usize,
}

/// The measurement window. A call counts if its scheduled start is in `from..until`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) from: Instant,
    pub(super) until: Instant,
}

impl Window {
    pub(super) fn contains(&self, moment: Instant) -> bool {
        (self.from..self.until).contains(&moment)
    }
}

impl<C: Contender> Caller<C> {
    /// Starts each call as soon as the previous one has finished: a *closed loop*.
    pub(super) async fn run_closed_loop(self) {
        while self.recorder.phase() != Phase::Stop {
            let start = Instant::now();
            let result = self.client.call(&self.jobs.usual).await;
            self.record_result(start, result).await;
        }
    }

    /// Keeps `pipeline` calls in flight, always waiting for the oldest one.
    pub(super) async fn run_pipelined(self, pipeline: usize) {
        let mut open = VecDeque::with_capacity(pipeline);
        while self.recorder.phase() != Phase::Stop {
            while open.len() < pipeline {
                open.push_back((Instant::now(), Box::pin(self.client.call(&self.jobs.usual))));
            }
            if let Some((start, call)) = open.pop_front() {
                self.record_result(start, call.await).await;
            }
        }
    }

    /// Starts each call at its scheduled time, or as soon as a caller is free: an *open loop*.
    pub(super) async fn run_open_loop(self, pace: Arc<Pace>, window: Window) {
        while let Some(intended) = pace.next().await {
            let is_measured = window.contains(intended);
            let _timed = PacedCall { recorder: &self.recorder, index: self.index, intended, is_measured };
            match self.client.call(self.jobs.draw()).await {
                // Count a call towards throughput based on when it finishes. Under overload, the calls that
                // finish during the window were scheduled long before it began.
                Ok(()) if intended < window.until && Instant::now() >= window.from => {
                    self.recorder.paced_call_succeeded(intended.elapsed());
                }
                Ok(()) => {}
                Err(error) => {
                    self.recorder.failed(&error);
                    self.recorder.record_degraded(intended);
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    async fn record_result(&self, start: Instant, result: anyhow::Result<()>) {
        match result {
            Ok(()) if self.recorder.phase() == Phase::Measure => {
                self.recorder.succeeded(self.index, start.elapsed());
            }
            Ok(()) => {}
            Err(error) => {
                self.recorder.failed(&error);
                // Yield, so that a call that fails immediately does not starve the other tasks.
                tokio::task::yield_now().await;
            }
        }
    }
}

/// A guard that records a call's latency from its scheduled start, whether the call succeeds, fails or is
/// dropped.
struct PacedCall<'a> {
    recorder: &'a Recorder,
    index: usize,
    intended: Instant,
    is_measured: bool,
}

impl Drop for PacedCall<'_> {
    fn drop(&mut self) {
        if self.is_measured {
            let latency = self.intended.elapsed();
            self.recorder.latency(self.index, latency);
            if latency > SLOW_CALL {
                self.recorder.record_degraded(self.intended);
            }
        }
    }
}

//! The options and state that every contender's server uses for one node.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::certificates::Certificates;
use crate::conditions::CallStyle;
use crate::handler::{Handler, StateOwner, block, compute};
use crate::tail::{Cost, Dice, STRAGGLER_ODDS, STRAGGLER_SLOWDOWN, Tail};
use crate::usage::Counts;

/// How many requests a node can process concurrently with `--work`.
pub(crate) const WORKERS: usize = 4;

/// Server options.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HostOptions {
    pub(crate) tls: Option<Certificates>,
    pub(crate) metrics: bool,
    #[serde(default)]
    pub(crate) sample_histograms: Option<u32>,
    #[serde(default)]
    pub(crate) no_lean_frames: bool,
    pub(crate) work: Option<Duration>,
    #[serde(default)]
    pub(crate) latency_target: Option<Duration>,
    #[serde(default)]
    pub(crate) tail: Option<Tail>,
    #[serde(default)]
    pub(crate) handler: Handler,
    #[serde(default)]
    pub(crate) parallel: bool,
    #[serde(default)]
    pub(crate) style: CallStyle,
    /// The addresses of all nodes, if they call one another.
    #[serde(default)]
    pub(crate) members: Vec<String>,
}

/// The state of one node.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) options: HostOptions,
    pub(crate) counts: Arc<Counts>,
    workers: Semaphore,
    /// The total [cost](Cost::units) of the requests that arrived, with `--work`.
    received_units: AtomicU64,
    is_hung: AtomicBool,
    dice: Dice,
    /// Started lazily by the first request, because spawning the task requires a runtime.
    state_owner: OnceLock<StateOwner>,
}

impl Host {
    pub(crate) fn new(options: HostOptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            counts: Arc::default(),
            workers: Semaphore::new(WORKERS),
            received_units: AtomicU64::new(0),
            is_hung: AtomicBool::new(false),
            dice: Dice::default(),
            state_owner: OnceLock::new(),
        })
    }

    /// Returns whether a client's next request may start while a handler is waiting.
    pub(crate) fn is_concurrent(&self) -> bool {
        self.options.work.is_some() || self.options.handler.is_concurrent()
    }

    /// Makes the simulated work of all further requests take forever.
    pub(crate) fn hang(&self) {
        self.is_hung.store(true, Relaxed);
    }

    pub(crate) fn received_units(&self) -> u64 {
        self.received_units.load(Relaxed)
    }

    /// Counts a unary request, and does the work that precedes its reply.
    pub(crate) async fn handle(&self, cost: Cost) {
        self.counts.request();

        let HostOptions { handler, work, .. } = self.options;
        match handler {
            Handler::Echo => {}
            Handler::ComputeAtOnce => compute(),
            Handler::Block => block(),
            _ => self.state_owner.get_or_init(|| StateOwner::start(handler)).ask().await,
        }

        if let Some(time) = work {
            // Box this future so that it does not enlarge handlers that run without `--work`.
            Box::pin(self.work(time, cost)).await;
        }
    }

    /// Occupies a worker for one request. `usual` is the duration of a usual request.
    async fn work(&self, usual: Duration, cost: Cost) {
        self.received_units.fetch_add(cost.units().into(), Relaxed);
        if self.is_hung.load(Relaxed) {
            return std::future::pending().await;
        }

        let straggles = self.options.tail == Some(Tail::Stragglers) && self.dice.one_in(STRAGGLER_ODDS);
        let slowdown = if straggles { STRAGGLER_SLOWDOWN } else { cost.units() };

        let _worker = self.workers.acquire().await;
        tokio::time::sleep(usual.saturating_mul(slowdown)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test]
    async fn hung_host_counts_requests_but_never_finishes_them() {
        let host = Host::new(HostOptions { work: Some(Duration::ZERO), ..HostOptions::default() });
        host.handle(Cost::Usual).await;

        host.hang();
        let result = timeout(Duration::from_millis(20), host.handle(Cost::Expensive)).await;

        assert!(result.is_err());
        assert_eq!(host.received_units(), u64::from(Cost::Usual.units() + Cost::Expensive.units()));
    }
}

//! Owns what the nodes of related configurations share: the calls in flight, the options, the tasks.

mod clock;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::id::Initiator;
use crate::link::access::Access;
use crate::link::admission::Gates;
use crate::link::ids::Ordinal;
use crate::link::options::CallOptions;
use crate::link::pending::PendingTable;
use crate::link::queue;
use crate::link::redial::Backoff;
use crate::link::spares::Spares;
use crate::observe::Propagator;
use crate::transport::{ClientSecurity, Connector, TransportOptions};

/// What holds for all the nodes of a pool unless a call says otherwise.
#[derive(Clone)]
pub(crate) struct PoolOptions {
    /// The deadline of calls that do not give one.
    pub(crate) timeout: Duration,
    pub(crate) queue_limit: usize,
    /// Calls are refused under overload.
    pub(crate) admission_control: bool,
    pub(crate) backoff: Backoff,
    pub(crate) connect_timeout: Duration,
    /// How long closing waits for what is queued to be written.
    pub(crate) drain_timeout: Duration,
    pub(crate) transport: TransportOptions,
    /// Absent for TCP.
    pub(crate) connector: Option<Arc<dyn Connector>>,
    pub(crate) security: ClientSecurity,
    pub(crate) access: Arc<Access>,
    /// Sent with the headers of each stream.
    pub(crate) headers: http::HeaderMap,
    /// What the jitter of the back-off is drawn from; from the operating system if absent.
    pub(crate) jitter_seed: Option<u64>,
    /// What holds for calls that do not say otherwise.
    pub(crate) call_options: Option<Arc<CallOptions>>,
    pub(crate) propagator: Option<Arc<dyn Propagator>>,
    /// The name under which metrics are published, and how often.
    #[cfg(feature = "metrics")]
    pub(crate) metrics: Option<(String, Duration)>,
}

impl Default for PoolOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(5),
            queue_limit: queue::DEFAULT_LIMIT,
            admission_control: true,
            backoff: Backoff::default(),
            connect_timeout: Duration::from_secs(2),
            drain_timeout: Duration::from_secs(1),
            transport: TransportOptions::default(),
            connector: None,
            security: ClientSecurity::default(),
            access: Arc::default(),
            headers: http::HeaderMap::new(),
            jitter_seed: None,
            call_options: None,
            propagator: None,
            #[cfg(feature = "metrics")]
            metrics: None,
        }
    }
}

pub(crate) struct Pool {
    pending: PendingTable,
    options: PoolOptions,
    pub(crate) gates: Gates,
    ordinals: AtomicU32,
    tasks: TaskTracker,
    /// The number of the runtime on which the [clock] runs, or 0.
    clock: AtomicU64,
    /// Open while the clock runs, which gives up what is not used.
    pub(crate) spares: Spares,
    closing: CancellationToken,
    /// What is not done yet is given up.
    aborting: CancellationToken,
    #[cfg(feature = "metrics")]
    metrics: Option<crate::link::metrics::Metrics>,
}

impl Pool {
    pub(crate) fn new(initiator: Initiator, options: PoolOptions) -> Arc<Self> {
        let pending = PendingTable::new(initiator);
        #[cfg(feature = "metrics")]
        let pending = if options.metrics.is_some() { pending.timing_all() } else { pending };
        Arc::new(Self {
            pending,
            #[cfg(feature = "metrics")]
            metrics: options
                .metrics
                .as_ref()
                .map(|(name, _)| crate::link::metrics::Metrics::new(name.clone())),
            options,
            gates: Gates::default(),
            ordinals: AtomicU32::new(0),
            tasks: TaskTracker::new(),
            clock: AtomicU64::new(0),
            spares: Spares::default(),
            closing: CancellationToken::new(),
            aborting: CancellationToken::new(),
        })
    }

    /// A pool for tests without connections.
    #[cfg(any(test, feature = "bench"))]
    pub(crate) fn detached() -> Arc<Self> {
        Self::new(Initiator::Client, PoolOptions::default())
    }

    /// Whether this is the pool of a server, whose nodes have connected by themselves.
    pub(crate) fn is_inbound(&self) -> bool {
        self.pending.initiator() == Initiator::Server
    }

    pub(crate) fn pending(&self) -> &PendingTable {
        &self.pending
    }

    pub(crate) fn options(&self) -> &PoolOptions {
        &self.options
    }

    /// What is measured, if anything is.
    #[cfg(feature = "metrics")]
    pub(crate) fn metrics(&self) -> Option<&crate::link::metrics::Metrics> {
        self.metrics.as_ref()
    }

    pub(crate) fn next_ordinal(&self) -> Ordinal {
        Ordinal(self.ordinals.fetch_add(1, Relaxed))
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// How many tasks there are.
    #[cfg(feature = "testing")]
    pub(crate) fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Resolves when the pool is being closed.
    pub(crate) fn closing(&self) -> &CancellationToken {
        &self.closing
    }

    /// Closes every node: what is queued is written if that is possible within the drain timeout, calls in
    /// flight end as `Closed`, connections are closed, and every task has ended when this returns.
    pub(crate) async fn close(&self) {
        self.closing.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        #[cfg(feature = "metrics")]
        if let Some(metrics) = &self.metrics {
            metrics.publish(&self.pending);
        }
    }

    /// Resolves when nothing is to be waited for any more.
    pub(crate) fn aborting(&self) -> &CancellationToken {
        &self.aborting
    }

    /// Closes every node at once: what is queued is not written, and calls in flight end as `Closed`.
    pub(crate) async fn abort(&self) {
        self.closing.cancel();
        self.aborting.cancel();
        self.close().await;
    }

    /// Publishes the metrics at an interval, until the pool is closed or nobody has it any more.
    #[cfg(feature = "metrics")]
    pub(crate) fn publish_metrics(self: &Arc<Self>) {
        let Some((_, every)) = self.options.metrics else { return };
        let (pool, closing) = (Arc::downgrade(self), self.closing.clone());
        tokio::spawn(async move {
            let mut ticks = crate::observe::metrics::Ticks::new(every);
            while closing.run_until_cancelled(ticks.tick()).await.is_some() {
                let Some(pool) = pool.upgrade() else { return };
                pool.metrics.iter().for_each(|metrics| metrics.publish(&pool.pending));
            }
        });
    }
}

impl Drop for Pool {
    /// Nobody is left to close it, and whoever waits for that, as the task that publishes metrics, would wait on.
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

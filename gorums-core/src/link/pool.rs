//! The state shared by the nodes of related configurations: in-flight calls, options and tasks.

mod clock;
pub(crate) mod drain;
#[cfg(feature = "metrics-0-25")]
pub(crate) mod metrics;
mod sent_metadata;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::runtime::{EnterGuard, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::metadata::MetadataMap;

use self::drain::{DrainTimeout, Loss, Losses};
use self::sent_metadata::LastSentMetadata;
pub(crate) use self::sent_metadata::{MetadataSnapshot, SentMetadata};
use crate::balance::{Balancers, SharedBalancer};
use crate::id::Initiator;
use crate::link::backoff::Backoff;
use crate::link::calls::options::CallOptions;
use crate::link::calls::pending::PendingTable;
use crate::link::ids::Ordinal;
#[cfg(feature = "metrics-0-25")]
use crate::link::pool::metrics::Metrics;
use crate::link::queue;
use crate::observe::Propagator;
use crate::overload::admission::Gates;
use crate::peer::access::Access;
use crate::transport::{ClientSecurity, TransportOptions};
use crate::util::log_limit::LogLimit;
use crate::util::task::AbortSignal;

/// The settings that all nodes of a pool share, including the defaults for calls.
#[derive(Clone)]
pub(crate) struct PoolOptions {
    /// The default call timeout.
    pub(crate) timeout: Duration,
    pub(crate) queue_limit: usize,
    /// Whether calls give up on a slow node sooner.
    pub(crate) short_pauses: bool,
    /// Whether calls are rejected when their nodes are overloaded.
    pub(crate) admission_control: bool,
    /// The user's back-off, or `None` for the default. Calls to a node can cut the default back-off short.
    pub(crate) backoff: Option<Backoff>,
    pub(crate) connect_timeout: Duration,
    /// How long a closed channel may take to write its queued requests.
    pub(crate) drain_timeout: DrainTimeout,
    pub(crate) transport: TransportOptions,
    pub(crate) security: ClientSecurity,
    pub(crate) access: Arc<Access>,
    /// Extra HTTP headers that are sent when a stream is opened.
    pub(crate) headers: tokio::sync::watch::Receiver<MetadataMap>,
    /// A seed that makes the back-off jitter reproducible; `None` for random jitter.
    pub(crate) jitter_seed: Option<u64>,
    /// The default call options, which each call can override.
    pub(crate) call_options: Option<Arc<CallOptions>>,
    pub(crate) propagator: Option<Arc<dyn Propagator>>,
    /// The name under which metrics are published, and the publishing interval.
    #[cfg(feature = "metrics-0-25")]
    pub(crate) metrics: Option<(String, Duration)>,
}

impl Default for PoolOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(5),
            queue_limit: queue::DEFAULT_LIMIT,
            short_pauses: false,
            admission_control: true,
            backoff: None,
            connect_timeout: Duration::from_secs(2),
            drain_timeout: DrainTimeout::DEFAULT,
            transport: TransportOptions::default(),
            security: ClientSecurity::default(),
            access: Arc::default(),
            headers: tokio::sync::watch::channel(MetadataMap::new()).1,
            jitter_seed: None,
            call_options: None,
            propagator: None,
            #[cfg(feature = "metrics-0-25")]
            metrics: None,
        }
    }
}

pub(crate) struct Pool {
    pending_calls: PendingTable,
    options: PoolOptions,
    pub(crate) admission_gates: Gates,
    balancers: Balancers,
    /// Rate-limits warnings about request metadata across all streams.
    pub(crate) metadata_warnings: LogLimit,
    pub(crate) last_sent_metadata: LastSentMetadata,
    next_ordinal: AtomicU32,
    tasks: TaskTracker,
    /// The runtime on which the pool was created. Callers may use other runtimes that shut down long before
    /// the pool does.
    home_runtime: Option<Handle>,
    /// The id of the Tokio runtime on which the pool's [clock] task runs; 0 if the task is not running.
    clock_runtime_id: AtomicU64,
    close_token: CancellationToken,
    pub(crate) losses: Losses,
    /// Raised when the pool is aborted: its tasks then stop without writing their queued requests.
    pub(crate) abort_signal: AbortSignal,
    #[cfg(feature = "metrics-0-25")]
    metrics: Option<Metrics>,
}

impl Pool {
    pub(crate) fn new(initiator: Initiator, options: PoolOptions) -> Arc<Self> {
        let pending = PendingTable::new(initiator);
        #[cfg(feature = "metrics-0-25")]
        let pending = if options.metrics.is_some() { pending.with_histograms() } else { pending };

        Arc::new(Self {
            pending_calls: pending,
            #[cfg(feature = "metrics-0-25")]
            metrics: options.metrics.as_ref().map(|(name, _)| Metrics::new(name.clone())),
            options,
            admission_gates: Gates::default(),
            balancers: Balancers::default(),
            metadata_warnings: LogLimit::default(),
            last_sent_metadata: LastSentMetadata::default(),
            next_ordinal: AtomicU32::new(0),
            tasks: TaskTracker::new(),
            home_runtime: Handle::try_current().ok(),
            clock_runtime_id: AtomicU64::new(0),
            close_token: CancellationToken::new(),
            losses: Losses::default(),
            abort_signal: AbortSignal::default(),
        })
    }

    /// Creates a pool for tests that need no connections.
    #[cfg(any(test, feature = "bench"))]
    pub(crate) fn for_tests() -> Arc<Self> {
        Self::new(Initiator::Client, PoolOptions::default())
    }

    /// Returns whether this pool belongs to a server, in which case its nodes are clients that dialled this
    /// process.
    pub(crate) fn is_inbound(&self) -> bool {
        self.pending_calls.initiator() == Initiator::Server
    }

    pub(crate) fn pending(&self) -> &PendingTable {
        &self.pending_calls
    }

    pub(crate) fn options(&self) -> &PoolOptions {
        &self.options
    }

    /// Returns the load balancer for the balanced stages of calls to `method`.
    pub(crate) fn balancer(&self, method: &'static str) -> SharedBalancer {
        self.balancers.of_method(method, self.options.jitter_seed)
    }

    /// Returns the pool's metrics, or `None` if the user has not enabled them.
    #[cfg(feature = "metrics-0-25")]
    pub(crate) fn metrics(&self) -> Option<&Metrics> {
        self.metrics.as_ref()
    }

    pub(crate) fn next_ordinal(&self) -> Ordinal {
        Ordinal(self.next_ordinal.fetch_add(1, Relaxed))
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        crate::util::task::spawn(Box::pin(self.tasks.track_future(task)));
    }

    pub(crate) fn home_runtime(&self) -> Option<&Handle> {
        self.home_runtime.as_ref()
    }

    /// Enters the pool's own runtime, so that new tasks are spawned there until the guard is dropped. Use
    /// this for work that must outlive a call.
    pub(crate) fn enter_home_runtime(&self) -> Option<EnterGuard<'_>> {
        self.home_runtime().map(Handle::enter)
    }

    /// Returns the number of running background tasks.
    #[cfg(feature = "testing")]
    pub(crate) fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Returns the token that is cancelled when the pool starts closing.
    pub(crate) fn closing(&self) -> &CancellationToken {
        &self.close_token
    }

    /// Records unfinished work that has been dropped, if the pool is closing. Work that is dropped earlier, for
    /// example along with a node, is not part of the stop.
    #[cold]
    pub(crate) fn record_loss(&self, loss: Loss, count: usize) {
        if self.close_token.is_cancelled() {
            self.losses.add(loss, count);
        }
    }

    /// Closes every node, and waits until all tasks and connections have ended. Queued requests are still
    /// written within the drain timeout, and in-flight calls fail with `Closed`.
    pub(crate) async fn close(&self) {
        self.close_token.cancel();
        self.tasks.close();
        self.tasks.wait().await;

        #[cfg(feature = "metrics-0-25")]
        if let Some(metrics) = &self.metrics {
            metrics.publish(&self.pending_calls);
        }
    }

    /// Closes every node immediately. Queued requests are not written, and in-flight calls fail with
    /// `Closed`.
    pub(crate) async fn abort(&self) {
        self.close_token.cancel();
        self.abort_signal.raise();
        self.close().await;
    }

    /// Spawns a task that publishes the metrics periodically, until the pool is closed or dropped.
    #[cfg(feature = "metrics-0-25")]
    pub(crate) fn publish_metrics(self: &Arc<Self>) {
        let Some((_, interval)) = self.options.metrics else { return };
        let pool = Arc::downgrade(self);
        let closing = self.close_token.clone();

        crate::util::task::spawn(Box::pin(async move {
            let mut ticks = crate::observe::metrics::PublishTimer::new(interval);
            while closing.run_until_cancelled(ticks.tick()).await.is_some() {
                let Some(pool) = pool.upgrade() else { return };
                pool.metrics.iter().for_each(|metrics| metrics.publish(&pool.pending_calls));
            }
        }));
    }
}

impl Drop for Pool {
    /// Signals that the pool is closed, which stops tasks such as the metrics publisher.
    fn drop(&mut self) {
        self.close_token.cancel();
    }
}

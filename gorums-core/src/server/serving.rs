//! Options and state shared by all of a server's connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use tokio::time::timeout;

use crate::error::DrainError;
use crate::link::pool::Pool;
use crate::link::pool::drain::DrainTimeout;
use crate::peer::identity::ClusterId;
use crate::server::handler::services::Services;
use crate::server::hooks::Hooks;
use crate::server::peers::fence::Fences;
use crate::server::peers::numbering::NumberingCheck;
use crate::server::peers::registry::Registry;
use crate::server::peers::rejection_log::Refusals;
use crate::server::tasks::Tasks;
use crate::transport::ServerSecurity;
use crate::util::sync::Mutex;

/// Server options that apply to every connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerOptions {
    pub(crate) handshake_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) drain_timeout: DrainTimeout,
    /// `None` selects the default, which depends on whether the server accepts plain gRPC.
    pub(crate) max_streams: Option<u32>,
    pub(crate) max_connections: usize,
    pub(crate) trusts_claimed_ids: bool,
    #[cfg(feature = "_tls")]
    pub(crate) allows_anonymous_clients: bool,
    pub(crate) is_like_tonic: bool,
    pub(crate) tonic: TonicOptions,
}

impl ServerOptions {
    /// Returns the options for plain gRPC clients, if they differ from the options for gorums peers.
    pub(crate) fn like_tonic(&self) -> Option<&TonicOptions> {
        (cfg!(feature = "grpc") && self.is_like_tonic).then_some(&self.tonic)
    }
}

/// tonic does not limit calls per connection, so this limit is higher than any reasonable client needs.
pub(crate) const MAX_CALLS_LIKE_TONIC: u32 = 1 << 16;
/// The ping interval that gRPC recommends for servers. tonic sends no pings, so it keeps dead connections
/// open forever.
const GRPC_PING_INTERVAL: Duration = Duration::from_hours(2);

/// The options for plain gRPC clients under `plain_grpc_like_tonic`. The builder also writes explicit
/// settings here, so they override the defaults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TonicOptions {
    /// The ping interval and timeout.
    pub(crate) keepalive: (Duration, Duration),
    pub(crate) idle_timeout: Duration,
    pub(crate) drain_timeout: Duration,
    pub(crate) max_reply_size: usize,
    pub(crate) max_concurrent_requests: usize,
    pub(crate) drops_abandoned_handlers: bool,
}

impl Default for TonicOptions {
    fn default() -> Self {
        Self {
            keepalive: (GRPC_PING_INTERVAL, GRPC_PING_INTERVAL),
            idle_timeout: Duration::MAX,
            // tonic waits forever, but shutdown must be bounded (I7). This matches Kubernetes' default grace
            // period.
            drain_timeout: Duration::from_secs(30),
            // The maximum size of a protobuf message.
            max_reply_size: i32::MAX as usize,
            max_concurrent_requests: MAX_CALLS_LIKE_TONIC as usize,
            drops_abandoned_handlers: true,
        }
    }
}

/// State shared by a server's tasks. Handles do not reference it, so the user's services and hooks are
/// dropped with the last task, even if one of them holds a handle.
pub(crate) struct Serving {
    pub(crate) shared: Arc<Shared>,
    pub(crate) services: Services,
    pub(super) hooks: Hooks,
    pub(crate) cluster_id: tokio::sync::watch::Receiver<Option<ClusterId>>,
    /// The server's name in metrics, and the publishing interval.
    #[cfg(feature = "metrics-0-25")]
    pub(super) metrics: Option<(String, Duration)>,
}

impl std::ops::Deref for Serving {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// State shared by a server's tasks and its handles.
pub(crate) struct Shared {
    /// Once the pool is [closing](Pool::closing), the server accepts no new connections, streams or requests.
    pub(crate) pool: Arc<Pool>,
    pub(crate) options: ServerOptions,
    pub(crate) tasks: Tasks,
    /// The connection and gRPC call tasks, if they get a longer drain timeout than the other tasks.
    pub(super) lasting_tasks: Option<Tasks>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) security: ServerSecurity,
    pub(crate) refusals: Refusals,
    pub(crate) numbering: NumberingCheck,
    /// Held while the committee is replaced, so that concurrent changes do not interleave.
    pub(super) changing_committee: Mutex<()>,
    /// Whether the user has [aborted](crate::ServerHandle::abort) the server.
    pub(super) is_aborted: AtomicBool,
}

impl Shared {
    /// Returns the task set for connections and gRPC calls.
    pub(super) fn grpc_tasks(&self) -> &Tasks {
        self.lasting_tasks.as_ref().unwrap_or(&self.tasks)
    }

    pub(super) async fn wait_for_tasks(&self) {
        // Wait for connections first, because they spawn other tasks.
        if let Some(tasks) = &self.lasting_tasks {
            tasks.wait().await;
        }
        self.tasks.wait().await;
    }

    /// Returns the accepted work that a stopped server has lost, unless the user asked for that.
    pub(crate) fn unintended_losses(&self) -> DrainError {
        if self.is_aborted.load(SeqCst) { DrainError::default() } else { self.pool.losses.accepted() }
    }

    /// Aborts all tasks without waiting for them.
    pub(super) fn abort_tasks(&self) {
        self.pool.closing().cancel();
        self.tasks.abort();
        self.grpc_tasks().abort();
        self.pool.abort_signal.raise();
    }

    /// Shuts the server down gracefully. Each step depends on the previous one:
    ///
    /// 1. Stop accepting connections.
    /// 2. Stop accepting requests on each stream.
    /// 3. Wait up to the drain timeout for running handlers to finish and for their replies to arrive.
    /// 4. Abort the remaining tasks.
    /// 5. Wait until every task has ended.
    pub(crate) async fn shut_down(&self) {
        self.pool.closing().cancel();

        let finished = async {
            self.wait_for_tasks().await;
            // Also wait for calls to the local node.
            self.pool.close().await;
        };
        if timeout(self.options.drain_timeout.total, finished).await.is_err() {
            self.tasks.abort();
            if let Some(tonic) = self.options.like_tonic() {
                let remaining = tonic.drain_timeout.saturating_sub(self.options.drain_timeout.total);
                if timeout(remaining, self.wait_for_tasks()).await.is_err() {
                    self.grpc_tasks().abort();
                }
            }
            self.wait_for_tasks().await;
        }

        self.registry.clear();
        self.pool.abort().await;
    }
}

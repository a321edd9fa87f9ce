//! The options and the state that all connections of a server share.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::link::pool::Pool;
use crate::peer::identity::ClusterId;
use crate::server::handler::services::Services;
use crate::server::hooks::Hooks;
use crate::server::peers::fence::Fences;
use crate::server::peers::refusal_log::Refusals;
use crate::server::peers::registry::Registry;
use crate::server::tasks::Tasks;
use crate::transport::ServerSecurity;
use crate::util::sync::Mutex;

/// The options of a server that apply to each of its connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerOptions {
    pub(crate) handshake_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) drain_timeout: Duration,
    /// The default depends on whether the server answers gRPC.
    pub(crate) max_streams: Option<u32>,
    pub(crate) max_connections: usize,
    pub(crate) trusts_claimed_ids: bool,
    #[cfg(feature = "_tls")]
    pub(crate) allows_anonymous_clients: bool,
    pub(crate) is_like_tonic: bool,
    pub(crate) tonic: TonicOptions,
}

impl ServerOptions {
    /// The options for ordinary gRPC clients, if they differ from those for gorums peers.
    pub(crate) fn like_tonic(&self) -> Option<&TonicOptions> {
        (cfg!(feature = "grpc") && self.is_like_tonic).then_some(&self.tonic)
    }
}

/// tonic does not limit the calls of a connection. This is more than a client can sensibly have.
pub(crate) const MAX_CALLS_LIKE_TONIC: u32 = 1 << 16;
/// The interval that gRPC recommends for servers. tonic sends no pings, and so keeps the connections of dead clients for ever.
const RARE_PINGS: Duration = Duration::from_secs(2 * 60 * 60);

/// The options for ordinary gRPC clients with `plain_grpc_like_tonic`. An explicit setting is also written here, so it wins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TonicOptions {
    /// The interval and the timeout of pings.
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
            keepalive: (RARE_PINGS, RARE_PINGS),
            idle_timeout: Duration::MAX,
            // tonic waits for ever, but a shutdown has to end (I7). Kubernetes kills a process after this time.
            drain_timeout: Duration::from_secs(30),
            // The limit of protobuf.
            max_reply_size: i32::MAX as usize,
            max_concurrent_requests: MAX_CALLS_LIKE_TONIC as usize,
            drops_abandoned_handlers: true,
        }
    }
}

/// The state that a server's tasks share. Handles do not keep it, so the services and hooks of the user are dropped with the last
/// task, even if one of them holds a handle.
pub(crate) struct Serving {
    pub(crate) shared: Arc<Shared>,
    pub(crate) services: Services,
    pub(super) hooks: Hooks,
    pub(super) cluster_id: tokio::sync::watch::Receiver<Option<ClusterId>>,
    /// The name under which metrics are published, and how often.
    #[cfg(feature = "_metrics")]
    pub(super) metrics: Option<(String, Duration)>,
}

impl std::ops::Deref for Serving {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// The part of that state which the server's handles share too.
pub(crate) struct Shared {
    /// Once it is [closing](Pool::closing), there are no new connections, streams or requests.
    pub(crate) pool: Arc<Pool>,
    pub(crate) options: ServerOptions,
    pub(crate) tasks: Tasks,
    /// The connections and gRPC calls, if a shutdown gives them more time than the other tasks.
    pub(super) lasting_tasks: Option<Tasks>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) security: ServerSecurity,
    pub(crate) refusals: Refusals,
    /// Held while the committee is replaced, so that two changes do not mix.
    pub(super) changing_committee: Mutex<()>,
}

impl Shared {
    /// The tasks of connections and of gRPC calls.
    pub(super) fn grpc_tasks(&self) -> &Tasks {
        self.lasting_tasks.as_ref().unwrap_or(&self.tasks)
    }

    pub(super) async fn wait_for_tasks(&self) {
        // Connections come first, because they start other tasks.
        if let Some(tasks) = &self.lasting_tasks {
            tasks.wait().await;
        }
        self.tasks.wait().await;
    }

    /// Ends all tasks without waiting for them.
    pub(super) fn abort_tasks(&self) {
        self.pool.closing().cancel();
        self.tasks.abort();
        self.grpc_tasks().abort();
        self.pool.abort_signal.raise();
    }

    /// Shuts down in this order, in which each step prepares the next: stop accepting, so that no new connections come; take no more
    /// requests on each stream; let running handlers finish and their replies be written, within the drain timeout; drop what still
    /// runs; wait until every task has ended.
    pub(super) async fn shut_down(&self) {
        self.pool.closing().cancel();
        let finished = async {
            self.wait_for_tasks().await;
            // Calls of this process to itself.
            self.pool.close().await;
        };
        if timeout(self.options.drain_timeout, finished).await.is_err() {
            self.tasks.abort();
            if let Some(tonic) = self.options.like_tonic() {
                let rest = tonic.drain_timeout.saturating_sub(self.options.drain_timeout);
                if timeout(rest, self.wait_for_tasks()).await.is_err() {
                    self.grpc_tasks().abort();
                }
            }
            self.wait_for_tasks().await;
        }
        self.registry.clear();
        self.pool.abort().await;
    }
}

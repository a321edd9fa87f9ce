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
use crate::sync::Mutex;
use crate::transport::ServerSecurity;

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
}

/// What the tasks of a server share. Handles do not keep it, so the services and hooks of the user are dropped with the last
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

/// What the tasks of a server share with its handles.
pub(crate) struct Shared {
    /// Once it is [closing](Pool::closing), there are no new connections, streams or requests.
    pub(crate) pool: Arc<Pool>,
    pub(crate) options: ServerOptions,
    pub(crate) tasks: Tasks,
    pub(crate) registry: Arc<Registry>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) security: ServerSecurity,
    pub(crate) refusals: Refusals,
    /// Held while the committee is replaced, so that two changes do not mix.
    pub(super) changing_committee: Mutex<()>,
}

impl Shared {
    /// Ends all tasks without waiting for them.
    pub(super) fn abort_tasks(&self) {
        self.pool.closing().cancel();
        self.tasks.abort();
        self.pool.abort_token().cancel();
    }

    /// Shuts down in this order, in which each step prepares the next: stop accepting, so that no new connections come; take no more
    /// requests on each stream; let running handlers finish and their replies be written, within the drain timeout; drop what still
    /// runs; wait until every task has ended.
    pub(super) async fn shut_down(&self) {
        self.pool.closing().cancel();
        let tasks = &self.tasks;
        tasks.tracker.close();
        let finished = async {
            tasks.tracker.wait().await;
            // Calls of this process to itself.
            self.pool.close().await;
        };
        if timeout(self.options.drain_timeout, finished).await.is_err() {
            tasks.abort();
            tasks.tracker.wait().await;
        }
        self.registry.clear();
        self.pool.abort().await;
    }
}

//! The server: offers the services of a node to the clients that connect to it.

pub(crate) mod accept;
pub(crate) mod dispatch;
#[cfg(feature = "grpc")]
pub(crate) mod grpc;
pub(crate) mod handler;
pub(crate) mod overload;
pub(crate) mod peers;
pub(crate) mod tasks;

mod builder;
mod callbacks;
#[cfg(feature = "metrics")]
pub(crate) mod metrics;

use std::sync::Arc;
use std::time::Duration;

pub use self::accept::listen::{BoundServer, Incoming, ServerHandle, TcpIncoming};
pub use self::builder::ServerBuilder;
use self::dispatch::fence::Fences;
#[cfg(feature = "grpc")]
use self::grpc::GrpcServices;
use self::handler::services::Services;
pub use self::peers::members_only::MembersOnly;
use self::peers::refusal::hooks::Hooks;
use self::peers::refusal::log::Refusals;
use self::peers::registry::Registry;
pub use self::tasks::ServerStats;
use self::tasks::Tasks;
use crate::link::pool::Pool;
use crate::peer::identity::ClusterId;
use crate::sync::Mutex;
use crate::transport::ServerSecurity;

/// The options of a server that apply to each of its connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerOptions {
    pub(crate) handshake_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) drain_timeout: Duration,
    /// See [`Serving::max_streams`].
    pub(crate) max_streams: Option<u32>,
    pub(crate) max_connections: usize,
    pub(crate) trusts_claimed_ids: bool,
    #[cfg(feature = "tls")]
    pub(crate) allows_anonymous_clients: bool,
}

/// What the tasks of a server share. Handles do not keep it, so the services and hooks of the user are dropped with the last
/// task, even if one of them holds a handle.
pub(crate) struct Serving {
    pub(crate) shared: Arc<Shared>,
    pub(crate) services: Services,
    hooks: Hooks,
    #[cfg(feature = "grpc")]
    grpc: GrpcServices,
    cluster_id: tokio::sync::watch::Receiver<Option<ClusterId>>,
    /// The name under which metrics are published, and how often.
    #[cfg(feature = "metrics")]
    metrics: Option<(String, Duration)>,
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
    changing_committee: Mutex<()>,
}

/// The streams of a connection by default: one for each order key, or as many as gRPC clients expect.
const NODE_STREAMS: u32 = 16;
const GRPC_STREAMS: u32 = 1024;

impl Serving {
    /// How many streams a connection may have.
    pub(crate) fn max_streams(&self) -> u32 {
        self.options.max_streams.unwrap_or(if self.has_grpc_services() { GRPC_STREAMS } else { NODE_STREAMS })
    }

    /// Whether the server also offers ordinary gRPC services.
    #[cfg_attr(
        not(feature = "grpc"),
        expect(clippy::unused_self, reason = "there are none without the feature")
    )]
    pub(crate) fn has_grpc_services(&self) -> bool {
        #[cfg(feature = "grpc")]
        return !self.grpc.is_empty() || self.grpc.plain.is_some();
        #[cfg(not(feature = "grpc"))]
        false
    }
}

/// A gorums server, which offers the services of one node.
///
/// [`builder`](Self::builder) sets its services and options, and starts it.
///
/// ```no_run
/// # use gorums_core as gorums;
/// # async fn run(storage: impl gorums_core::codegen::Service) -> Result<(), gorums_core::ServerError> {
/// use gorums::Server;
///
/// Server::builder().add_service(storage).serve("127.0.0.1:8080").await
/// # }
/// ```
#[derive(Debug)]
pub struct Server;

impl Server {
    /// Returns a builder with no services and the default limits.
    pub fn builder() -> ServerBuilder {
        ServerBuilder::new()
    }
}

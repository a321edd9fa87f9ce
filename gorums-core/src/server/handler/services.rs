//! The services that a process offers, which may be provided up front or after its streams have opened.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::server::handler::Methods;
use crate::server::overload::load::Overloads;
use crate::transport::TransportOptions;

/// A process's method table, shared by all of its dispatchers.
///
/// A service may hold its own server's configuration or handle. To avoid a reference cycle, a handle that has
/// been closed must not keep this value.
///
/// The default value is empty, and requests wait until the services are [offered](Self::offer).
#[derive(Clone, Default)]
pub(crate) struct Services {
    /// Empty until the services are offered.
    methods: Arc<OnceLock<Arc<Methods>>>,
    /// Cancelled once the services have been offered.
    pub(crate) offered: CancellationToken,
    pub(crate) overloads: Arc<Overloads>,
    /// The request limits of the server that offers these services, if there is one.
    pub(crate) server_limits: Option<Arc<TransportOptions>>,
}

impl Services {
    /// Creates services that are offered immediately.
    pub(crate) fn new(methods: Methods) -> Self {
        let services = Self::default();
        services.offer(methods);
        services
    }

    /// Creates a server's services, which are offered later.
    pub(crate) fn of_server(limits: TransportOptions) -> Self {
        Self { server_limits: Some(Arc::new(limits)), ..Self::default() }
    }

    pub(crate) fn offer(&self, methods: Methods) {
        self.overloads.set_latency_targets(&methods.latency_targets);
        self.methods.get_or_init(|| methods.finish());
        self.offered.cancel();
    }

    pub(crate) fn methods(&self) -> Arc<Methods> {
        self.methods.get().cloned().unwrap_or_default()
    }
}

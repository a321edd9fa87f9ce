//! The services that a process offers: given at once, or after its streams have been opened.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::server::handler::Methods;
use crate::server::overload::load::Overloads;

/// Where the dispatchers of a process find its methods.
///
/// A service may hold the configuration or the handle of its own server. So no handle may keep these once it is closed.
///
/// By default, they are to be [offered](Self::offer) later, and requests wait for them.
#[derive(Clone, Default)]
pub(crate) struct Services {
    /// Empty before they are offered.
    methods: Arc<OnceLock<Arc<Methods>>>,
    /// Cancelled once the services are there.
    pub(crate) offered: CancellationToken,
    pub(crate) overloads: Arc<Overloads>,
}

impl Services {
    /// Services that are there from the start.
    pub(crate) fn new(methods: Methods) -> Self {
        let services = Self::default();
        services.offer(methods);
        services
    }

    pub(crate) fn offer(&self, methods: Methods) {
        self.methods.get_or_init(|| methods.finish());
        self.offered.cancel();
    }

    pub(crate) fn methods(&self) -> Arc<Methods> {
        self.methods.get().cloned().unwrap_or_default()
    }
}

//! The services that a process offers: given at once, or after its streams have been opened.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::server::handler::Methods;
use crate::server::overload::load::Overloads;
use crate::sync::Mutex;

/// Where the dispatchers of a process find its methods.
///
/// A service may hold the configuration through which it can be called, and so itself: taking the services
/// [away](Self::withdraw) at the end frees both.
///
/// By default, they are to be [offered](Self::offer) later, and requests wait for them.
#[derive(Clone, Default)]
pub(crate) struct Services {
    /// None before they are offered, and after they were withdrawn.
    methods: Arc<Mutex<Arc<Methods>>>,
    offered: CancellationToken,
    overloads: Arc<Overloads>,
}

impl Services {
    /// Services that are there from the start.
    pub(crate) fn new(methods: Methods) -> Self {
        let services = Self::default();
        services.offer(methods);
        services
    }

    pub(crate) fn offer(&self, methods: Methods) {
        *self.methods.lock() = methods.finish();
        self.offered.cancel();
    }

    /// Cancelled once the services are there.
    pub(crate) fn offered(&self) -> &CancellationToken {
        &self.offered
    }

    pub(crate) fn overloads(&self) -> &Arc<Overloads> {
        &self.overloads
    }

    pub(crate) fn methods(&self) -> Arc<Methods> {
        self.methods.lock().clone()
    }

    /// Drops the services, as soon as no handler uses them any more.
    pub(crate) fn withdraw(&self) {
        let methods = std::mem::take(&mut *self.methods.lock());
        drop(methods);
    }
}

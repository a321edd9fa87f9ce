//! Plain gRPC services, served on the same port and connections as node streams.
//!
//! A request that is not a node stream is routed to the hosted service named in its path, or else to the
//! [gorums services](plain). Each call runs in its own task, which ends when the call, its connection or the
//! server does.

mod body;
mod call;
mod cutoff;
#[cfg(feature = "health")]
mod health;
mod peer;
mod plain;
#[cfg(feature = "reflection")]
mod reflection;
mod reply;
mod writer;

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower_service::Service;

pub(super) use self::call::run;
#[cfg(feature = "health")]
pub use self::health::Health;
pub use self::peer::GrpcPeer;
pub use self::plain::GrpcContext;
pub(crate) use self::plain::PlainGrpc;
use self::plain::{Hosted, InterceptedService};
use crate::wire;

/// The service that handles a call.
#[derive(Clone)]
pub(super) enum Route {
    Hosted(Arc<InterceptedService>),
    /// The built-in health service, which bypasses the interceptors.
    #[cfg(feature = "health")]
    Health(Hosted),
    Plain(Arc<PlainGrpc>),
}

/// A server's gRPC services, keyed by name.
#[derive(Default)]
pub(crate) struct GrpcServices {
    table: HashMap<&'static str, Route>,
    /// Set if the gorums services also accept plain gRPC calls.
    pub(crate) plain: Option<Arc<PlainGrpc>>,
    #[cfg(feature = "health")]
    pub(crate) health: Option<Health>,
    /// The descriptors to serve, if reflection is enabled.
    #[cfg(feature = "reflection")]
    descriptors: Option<Vec<Vec<u8>>>,
    /// The names of the services in `descriptors`. Set when the server is built.
    #[cfg(feature = "reflection")]
    described: Option<Vec<String>>,
}

impl GrpcServices {
    pub(super) fn add<S, B>(&mut self, service: S)
    where
        S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
        S: NamedService + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.insert(service, |service| Route::Hosted(Arc::new(InterceptedService::new(service))));
    }

    fn insert<S, B>(&mut self, service: S, route: fn(Hosted) -> Route)
    where
        S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
        S: NamedService + Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let call = move |request| -> BoxFuture<'static, Response<Body>> {
            let mut service = service.clone();
            Box::pin(async move {
                let Ok(()) = poll_fn(|cx| service.poll_ready(cx)).await;
                let Ok(response) = service.call(request).await;
                response.map(Body::new)
            })
        };

        assert!(
            self.table.insert(S::NAME, route(Arc::new(call))).is_none(),
            "the gRPC service {} was added twice: add each service only once, counting the built-in `health` \
             and `reflection`",
            S::NAME
        );
    }

    /// Adds the health service, if it is enabled. It must be added last, because it records the names of the
    /// other services.
    #[cfg(feature = "health")]
    pub(super) fn add_health(
        &mut self,
        services: &super::handler::services::Services,
        stopping: &tokio_util::sync::CancellationToken,
    ) {
        if let Some(health) = self.health.take() {
            let service = health.into_service(services, self.table.keys().copied(), stopping);
            self.insert(service, Route::Health);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        #[cfg(feature = "health")]
        if self.health.is_some() {
            return false;
        }
        #[cfg(feature = "reflection")]
        if self.descriptors.is_some() {
            return false;
        }
        self.table.is_empty()
    }

    /// Returns the service that handles `path`.
    pub(super) fn route(&self, path: &str) -> Option<Route> {
        let parts = path.strip_prefix('/').and_then(|path| path.split_once('/'));
        match parts.and_then(|(service, _method)| self.table.get(service)) {
            Some(route) => Some(route.clone()),
            None => self.plain.clone().filter(|_| path != wire::NODE_STREAM).map(Route::Plain),
        }
    }
}

impl fmt::Debug for GrpcServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.table.keys()).finish()
    }
}

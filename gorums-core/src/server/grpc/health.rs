//! The standard gRPC health service, used by Kubernetes probes and similar checks.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health as HealthRpc, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::server::handler::services::Services;

/// The status reported by a server's health service; see
/// [`ServerBuilder::health`](crate::ServerBuilder::health). Clones share the same state.
///
/// Every service is reported as serving by default, as is the server as a whole ([`Health::SERVER`]). These
/// statuses are independent: a Kubernetes probe checks the server as a whole unless it names a service. Once
/// the server shuts down, everything is reported as not serving, regardless of what you set.
///
/// ```
/// use gorums::{Health, Server};
///
/// let health = Health::new();
/// health.set_not_serving(Health::SERVER); // until it has recovered its state from disk
/// let server = Server::builder().health(&health);
/// // .. and later
/// health.set_serving(Health::SERVER);
/// # drop(server);
/// ```
///
/// # Kubernetes probes
///
/// ```yaml
/// containers:
///   - name: my-service
///     ports:
///       - containerPort: 8080
///     readinessProbe:            # no traffic while this replica has no quorum
///       grpc:
///         port: 8080
///         service: storage.Storage
///     livenessProbe:             # the process itself: the empty name
///       grpc:
///         port: 8080
/// ```
///
/// The liveness probe gets the status of the whole server. Set that status to `NOT_SERVING` only for problems
/// that a restart fixes: restarting a replica because the others are down does not help.
///
/// Kubernetes gRPC probes do not support TLS. If your server requires TLS, use an `exec` probe with
/// `grpc_health_probe -tls -tls-client-cert ..`.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The statuses that were set explicitly, by service name. `true` means serving.
    overrides: Arc<watch::Sender<HashMap<String, bool>>>,
}

impl Health {
    /// The name of the server as a whole: the empty string.
    pub const SERVER: &'static str = "";

    /// Creates a `Health` that reports everything as serving.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reports a service, such as `storage.Storage`, or the server as a whole ([`SERVER`](Self::SERVER)) as
    /// serving.
    pub fn set_serving(&self, service: &str) {
        self.set(service, true);
    }

    /// Reports a service, or the server as a whole, as not serving, for example when a replica has lost its
    /// quorum. The server still handles calls.
    pub fn set_not_serving(&self, service: &str) {
        self.set(service, false);
    }

    fn set(&self, service: &str, is_serving: bool) {
        self.overrides.send_if_modified(|overrides| {
            let previous = overrides.insert(service.to_owned(), is_serving);
            previous != Some(is_serving)
        });
    }

    /// Builds the health service for a server with these gorums `services` and hosted `grpc_services`.
    pub(super) fn into_service(
        self,
        services: &Services,
        grpc_services: impl Iterator<Item = &'static str>,
        stopping: &CancellationToken,
    ) -> HealthServer<HealthService> {
        let grpc_services = grpc_services.chain([HealthServer::<HealthService>::NAME]).collect();
        HealthServer::new(HealthService {
            health: self,
            services: services.clone(),
            grpc_services,
            stopping: stopping.clone(),
        })
    }
}

/// Implements the gRPC health service for one server.
#[derive(Clone)]
pub(super) struct HealthService {
    health: Health,
    services: Services,
    /// The names of the gRPC services.
    grpc_services: Arc<[&'static str]>,
    stopping: CancellationToken,
}

impl HealthService {
    fn status(&self, service: &str, overrides: &HashMap<String, bool>) -> ServingStatus {
        let is_serving = overrides.get(service).copied().or_else(|| self.knows(service).then_some(true));
        match is_serving {
            None => ServingStatus::ServiceUnknown,
            Some(true) if !self.stopping.is_cancelled() => ServingStatus::Serving,
            Some(_) => ServingStatus::NotServing,
        }
    }

    fn knows(&self, service: &str) -> bool {
        service == Health::SERVER
            || self.grpc_services.contains(&service)
            || self.services.methods().has_service(service)
    }
}

/// The state of a `Watch` call.
struct Watcher {
    source: HealthService,
    service: String,
    changes: watch::Receiver<HashMap<String, bool>>,
    last: Option<ServingStatus>,
}

impl Watcher {
    /// Waits for the status to change, and returns the new one. Returns `None` once the server is stopping
    /// and the final status has been returned.
    async fn next(&mut self) -> Option<ServingStatus> {
        loop {
            let stopping = self.source.stopping.is_cancelled();
            let status = self.source.status(&self.service, &self.changes.borrow_and_update());
            if self.last.replace(status) != Some(status) {
                return Some(status);
            }
            if stopping {
                return None;
            }

            // `changed` cannot fail, because `source` holds the sender.
            self.source.stopping.run_until_cancelled(self.changes.changed()).await;
        }
    }
}

#[tonic::async_trait]
impl HealthRpc for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match self.status(&service, &self.health.overrides.borrow()) {
            ServingStatus::ServiceUnknown => Err(Status::not_found(format!("no service `{service}`"))),
            status => Ok(Response::new(response(status))),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        let changes = self.health.overrides.subscribe();
        let watcher = Watcher { source: self.clone(), service, changes, last: None };

        let statuses = stream::unfold(watcher, async |mut watcher| {
            let status = watcher.next().await?;
            Some((Ok(response(status)), watcher))
        });
        Ok(Response::new(statuses.boxed()))
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

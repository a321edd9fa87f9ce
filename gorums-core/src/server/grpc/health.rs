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

/// The status reported by a server's health service; see [`ServerBuilder::health`](crate::ServerBuilder::health).
/// Clones share the same state.
///
/// Every service is reported as serving by default, as is the server as a whole ([`Health::SERVER`]). These statuses
/// are independent: a Kubernetes probe checks the server as a whole unless it names a service. Once the server shuts
/// down, everything is reported as not serving, regardless of what you set.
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
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The statuses that were set explicitly, by service name. `true` means serving.
    told: Arc<watch::Sender<HashMap<String, bool>>>,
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

    /// Reports a service, or the server as a whole, as not serving, for example when a replica has lost its quorum. The
    /// server still handles calls.
    pub fn set_not_serving(&self, service: &str) {
        self.set(service, false);
    }

    fn set(&self, service: &str, serves: bool) {
        self.told.send_if_modified(|told| told.insert(service.to_owned(), serves) != Some(serves));
    }

    /// Builds the health service for a server with these gorums `services` and hosted `grpc_services`.
    pub(super) fn into_service(
        self,
        services: &Services,
        others: impl Iterator<Item = &'static str>,
        stopping: &CancellationToken,
    ) -> HealthServer<Told> {
        let others = others.chain([HealthServer::<Told>::NAME]).collect();
        HealthServer::new(Told {
            health: self,
            services: services.clone(),
            others,
            stopping: stopping.clone(),
        })
    }
}

/// Implements the gRPC health service for one server.
#[derive(Clone)]
pub(super) struct Told {
    health: Health,
    services: Services,
    /// The names of the gRPC services.
    others: Arc<[&'static str]>,
    stopping: CancellationToken,
}

impl Told {
    fn status(&self, service: &str, told: &HashMap<String, bool>) -> ServingStatus {
        let serves = told.get(service).copied().or_else(|| self.knows(service).then_some(true));
        match serves {
            None => ServingStatus::ServiceUnknown,
            Some(true) if !self.stopping.is_cancelled() => ServingStatus::Serving,
            Some(_) => ServingStatus::NotServing,
        }
    }

    fn knows(&self, service: &str) -> bool {
        service == Health::SERVER
            || self.others.contains(&service)
            || self.services.methods().has_service(service)
    }
}

/// The state of a `Watch` call.
struct Watcher {
    told: Told,
    service: String,
    changes: watch::Receiver<HashMap<String, bool>>,
    last: Option<ServingStatus>,
}

impl Watcher {
    /// Waits for the status to change, and returns the new one. Returns `None` once the server is stopping
    /// and the final status has been returned.
    async fn next(&mut self) -> Option<ServingStatus> {
        loop {
            let stopping = self.told.stopping.is_cancelled();
            let status = self.told.status(&self.service, &self.changes.borrow_and_update());
            if self.last.replace(status) != Some(status) {
                return Some(status);
            }
            if stopping {
                return None;
            }

            // `changed` cannot fail, because `source` holds the sender.
            self.told.stopping.run_until_cancelled(self.changes.changed()).await;
        }
    }
}

#[tonic::async_trait]
impl HealthRpc for Told {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        match self.status(&service, &self.health.told.borrow()) {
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
        let changes = self.health.told.subscribe();
        let watcher = Watcher { told: self.clone(), service, changes, last: None };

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

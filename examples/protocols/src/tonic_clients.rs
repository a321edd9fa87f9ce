//! A quorum call to unmodified plain gRPC servers, through their existing tonic clients.
//!
//! The standard health service stands in for your own service here.
//!
//! ```
//! use protocols::tonic_clients::Replicas;
//! use tonic::transport::Endpoint;
//!
//! async fn check(urls: Vec<(u32, String)>) -> Result<usize, Box<dyn std::error::Error>> {
//!     let mut channels = Vec::new();
//!     for (id, url) in urls {
//!         channels.push((id, Endpoint::from_shared(url)?.connect_lazy()));
//!     }
//!
//!     let replicas = Replicas::new(channels)?;
//!     Ok(replicas.check().await?.len())
//! }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # for has_service in [true, false] {
//! #     let mut urls = Vec::new();
//! #     for id in 1..=3 {
//! #         let server = gorums::Server::builder();
//! #         let server = if has_service { server.health(&gorums::Health::new()) } else { server };
//! #         let server = server.bind("127.0.0.1:0").await?;
//! #         urls.push((id, format!("http://{}", server.local_addr())));
//! #         tokio::spawn(server.serve());
//! #     }
//! #     let result = check(urls).await;
//! #     let result = result.map_err(|error| error.downcast::<gorums::QuorumError>().unwrap().class());
//! #     assert_eq!(result, if has_service { Ok(2) } else { Err(gorums::ErrorClass::Permanent) });
//! # }
//! # Ok(()) }
//! ```
//!
//! # Limitations
//!
//! After a call reaches its quorum, its requests to slower servers keep running. Requests are not ordered, so
//! such a *straggler* can arrive after a later call's request. Stragglers are lost when the process exits.

use gorums::quorum::{Successes, majority};
use gorums::{Clients, ConfigError, QuorumError, Retry};
use tonic::Response;
use tonic::transport::Channel;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// The servers' clients.
///
/// This counts the stragglers per server and limits their number. Create it once and reuse it for all calls,
/// because a new instance starts counting from zero.
#[derive(Clone, Debug)]
pub struct Replicas(Clients<HealthClient<Channel>>);

impl Replicas {
    /// Takes a node id and a channel for each server.
    pub fn new(channels: impl IntoIterator<Item = (u32, Channel)>) -> Result<Self, ConfigError> {
        Clients::new(channels.into_iter().map(|(id, channel)| (id, HealthClient::new(channel)))).map(Self)
    }

    /// Returns the replies of a majority.
    pub async fn check(&self) -> Result<Successes<Response<HealthCheckResponse>>, QuorumError> {
        let checks =
            self.0.each(|mut client| async move { client.check(HealthCheckRequest::default()).await });

        // `retry` repeats a request even if it may have taken effect, so it is only for idempotent methods.
        checks.retry(Retry::up_to(3)).decide(majority()).await
    }
}

//! Services written as idiomatic Rust traits, with multiple arguments, custom error types, type parameters
//! and default bodies.
#![allow(clippy::unwrap_used, clippy::unused_async, missing_docs, reason = "only tests use this")]

mod argument_names;
mod arguments;
mod default_bodies;
mod errors;
mod parallel;
mod traits;
mod versions;

use gorums::testing::Cluster;
use gorums::{Server, Service};

/// Starts three nodes, each serving the service that `service` returns.
async fn cluster<S: Service>(service: impl Fn() -> S + Send + Sync + 'static) -> Cluster {
    Cluster::in_memory(3, move |_| Server::builder().add_service(service())).await
}

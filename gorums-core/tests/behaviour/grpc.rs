//! Plain gRPC services hosted alongside the node stream. The tests call them with tonic's client, which
//! shares no code with this server, while other calls run over the node stream. The gRPC calls must be served
//! (G8), must not disturb other calls (G2, G9), and must not leak resources (G4).

mod echo;
mod fixture;
mod handler_cleanup;
mod health;
mod hooks;
mod independence;
mod interceptors;
pub(crate) mod plain;
mod raw;
mod reflection;
mod services;

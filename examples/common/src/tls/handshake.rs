//! Finds out whether a peer would accept a certificate, with a real handshake in memory.

use std::error::Error;
use std::future::ready;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::stream;
use gorums::{ConfigError, Configuration, NodeId, Server};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, dispatcher};

use crate::errors::describe;
use crate::tls::files::Contents;

/// The capacity of the in-memory connection, in bytes. A typical handshake fits without waiting.
const BUFFER: usize = 16 << 10;
/// A handshake in memory cannot hang, and a timeout on a busy machine would look like a rejection.
const NO_TIMEOUT: Duration = Duration::MAX;

/// Connects a client to a server that both use `files`, so the certificate has to be valid in both roles.
/// It must also name `id` and `address`, if they are given. Blocks, and returns the reason for a failure.
pub(super) fn handshake(files: &Contents, id: Option<NodeId>, address: Option<&str>) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let result = silently(|| runtime?.block_on(connect(files, id, address)));

    result.map_err(|error| match error.downcast_ref() {
        Some(ConfigError::Connect(nodes)) => nodes.iter().filter_map(Error::source).map(describe).collect(),
        _ => describe(&*error),
    })
}

/// Runs `work`, and discards what it logs.
pub(super) fn silently<T>(work: impl FnOnce() -> T) -> T {
    // With `Dispatch::none`, `tracing` would permanently disable the events that `work` is the first to reach.
    static DISCARD: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    dispatcher::with_default(&DISCARD, work)
}

async fn connect(files: &Contents, id: Option<NodeId>, address: Option<&str>) -> Result<(), Box<dyn Error>> {
    let (server, client) = files.settings()?;
    let client = if id.is_some() { client.require_node_id() } else { client.identify(|_| NodeId::new(1)) };
    let client = if address.is_some() { client } else { client.skip_hostname_check() };

    let connector = move |_| {
        let (client_io, server_io) = tokio::io::duplex(BUFFER);
        let server = Server::builder().tls(server.clone()).handshake_timeout(NO_TIMEOUT);
        tokio::spawn(server.serve_with_incoming(stream::iter([Ok(server_io)])));
        ready(Ok(client_io))
    };
    let builder = Configuration::builder().node(id.map_or(1, NodeId::get), address.unwrap_or("unknown"));
    builder.connector(connector).connect_timeout(NO_TIMEOUT).tls(client).connect().await?;
    Ok(())
}

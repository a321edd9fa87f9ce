//! The steps of the `serve` command: binding a node's sockets, serving, and shutting down.

use gorums::server::BoundServer;
use gorums::{Server, ServerBuilder, ServerError, ServerHandle};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::addresses::warn_of_hidden_loopback;
use crate::cli::error::SetupError;
use crate::cli::exposure::{Exposure, ListenAddress};
use crate::diagnosis::Checks;
use crate::http::{self, Pages};
use crate::{Tls, descriptors, output, terminate};

/// Returns a server builder with the diagnosis service and a connection limit that fits the open file limit.
pub fn server_builder(checks: &Checks) -> ServerBuilder {
    Server::builder().max_connections(descriptors::max_connections()).add_service(checks.service())
}

/// The addresses that a node listens on.
#[derive(Clone, Copy, Debug)]
pub struct Addresses<'a> {
    /// The address that peers use to reach the node.
    pub advertised: &'a str,
    /// The address to bind instead of `advertised`, from `--listen`.
    pub listen: Option<&'a str>,
    /// The address for health checks and metrics, from `--http`.
    pub http: Option<&'a str>,
}

impl Addresses<'_> {
    /// Returns the address to bind, after [checking](Exposure::check) that the node may serve there.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be resolved, or would expose a node without TLS.
    pub async fn check(
        self,
        exposure: Exposure,
        tls: Option<&Tls>,
        prefix: &'static str,
    ) -> Result<ListenAddress, SetupError> {
        exposure.check(self.listen.unwrap_or(self.advertised), tls.is_some(), prefix).await
    }
}

/// A node's sockets, bound but not yet accepting connections.
pub struct Listeners {
    server: BoundServer,
    http: Option<TcpListener>,
}

impl Listeners {
    /// Binds the gorums server to `listen_on` and, if it has an address, the HTTP server.
    ///
    /// # Errors
    ///
    /// Fails if a certificate or key file is unreadable or invalid, or if an address cannot be bound.
    pub async fn bind(
        mut builder: ServerBuilder,
        tls: Option<&Tls>,
        listen_on: ListenAddress,
        addresses: Addresses<'_>,
    ) -> Result<Self, SetupError> {
        if let Some(tls) = tls {
            builder = tls.accept(builder)?;
        }

        let server = builder.with_listener(listen_on.bind()?)?;
        if addresses.listen.is_none() {
            warn_of_hidden_loopback(addresses.advertised, server.local_addr());
        }

        let http = match addresses.http {
            Some(address) => {
                let cannot_listen = |error| SetupError::Listen { address: address.to_owned(), error };
                Some(http::listen(address).await.map_err(cannot_listen)?)
            }
            None => None,
        };
        Ok(Self { server, http })
    }

    /// Prints `listening on <address>`, and starts serving in background tasks. The node is ready only if
    /// both `pages` and [`Checks::check_tls`] say so.
    pub fn serve(self, pages: Pages, checks: &Checks) -> RunningServer {
        output::done(&format!("listening on {}", self.server.local_addr()));

        let handle = self.server.handle();
        let task = tokio::spawn(self.server.serve());
        if let Some(listener) = self.http {
            let checks = checks.clone();
            let ready = Box::new(move || checks.check_tls().and_then(|()| (pages.ready)()));
            tokio::spawn(http::serve(listener, Pages { ready, ..pages }));
        }
        RunningServer { handle, task }
    }
}

/// A gorums server that is running in a background task.
pub struct RunningServer {
    handle: ServerHandle,
    task: JoinHandle<Result<(), ServerError>>,
}

impl RunningServer {
    /// Shuts the gorums server down and waits for its task. The HTTP server runs until the process exits.
    pub async fn shutdown(self) {
        self.handle.shutdown().await;
        // The server was stopped on purpose, so its result does not matter.
        let _ = self.task.await;
    }
}

/// Waits until the node should stop, and meanwhile logs any problems that `checks` finds.
///
/// Returns the reason if `node_failed` resolves. Returns `None` for a clean stop: when `stop_requested`
/// resolves, or when stdin closes and `until_stdin_closes` is set.
pub async fn wait_for_stop(
    stop_requested: impl Future<Output = ()>,
    node_failed: impl Future<Output = String>,
    checks: &Checks,
    until_stdin_closes: bool,
) -> Option<String> {
    tokio::select! {
        () = stop_requested => None,
        () = terminate::stdin_closed(), if until_stdin_closes => None,
        never = checks.log() => match never {},
        reason = node_failed => Some(reason),
    }
}

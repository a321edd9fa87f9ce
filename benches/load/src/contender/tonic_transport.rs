//! Server and connection setup shared by all contenders that use tonic.

use std::time::Duration;

use anyhow::Result;
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};

use super::Connect;
use crate::host::HostOptions;

/// A quorum call resets the streams of the requests that it no longer needs. Many resets look like an attack
/// to the server, so its limit has to be raised.
const RESETS: usize = 1 << 20;
/// Matches the default call timeout in gorums.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a server builder with the settings that all contenders share.
pub(super) fn builder(options: &HostOptions) -> Result<Server> {
    let mut server = Server::builder().http2_max_pending_accept_reset_streams(Some(RESETS));
    if let Some(tls) = &options.tls {
        let config = ServerTlsConfig::new().identity(Identity::from_pem(&tls.certificate, &tls.key));
        server = server.tls_config(config.client_ca_root(Certificate::from_pem(&tls.ca)))?;
    }
    Ok(server)
}

pub(super) async fn serve(mut server: Server, listener: TcpListener, routes: Routes) -> Result<()> {
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    Ok(server.add_routes(routes).serve_with_incoming(incoming).await?)
}

/// Opens one connection to each node.
pub(super) async fn channels(connect: &Connect) -> Result<Vec<Channel>> {
    let scheme = if connect.options.tls.is_some() { "https" } else { "http" };

    let mut channels = Vec::new();
    for address in &connect.addresses {
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))?.tcp_nodelay(true);
        if let Some(tls) = &connect.options.tls {
            let config = ClientTlsConfig::new().identity(Identity::from_pem(&tls.certificate, &tls.key));
            endpoint = endpoint.tls_config(config.ca_certificate(Certificate::from_pem(&tls.ca)))?;
        }
        if connect.options.work.is_some() {
            endpoint = endpoint.timeout(TIMEOUT);
        }

        channels.push(if connect.lazy { endpoint.connect_lazy() } else { endpoint.connect().await? });
    }
    Ok(channels)
}

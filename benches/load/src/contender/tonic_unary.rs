//! What most people do today: a generated unary client for each node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::{StreamExt, stream};
use tokio::net::TcpListener;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, ServerTlsConfig, server::TcpIncoming,
};

use super::{Connect, Contender, Job, enough};
use crate::host::Host;
use crate::message::{Reply, Request};

/// What `build.rs` generated.
#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Peer.rs"));
}

use generated::peer_client::PeerClient;
use generated::peer_server::{Peer, PeerServer};

const RESETS: usize = 1 << 20;
/// The default of gorums.
const TIMEOUT: Duration = Duration::from_secs(5);

/// One client for each node.
pub(crate) struct Tonic(Vec<PeerClient<Channel>>);

struct Echo(Arc<Host>);

#[tonic::async_trait]
impl Peer for Echo {
    async fn echo(&self, request: tonic::Request<Request>) -> Result<tonic::Response<Reply>, tonic::Status> {
        self.0.handle().await;
        Ok(tonic::Response::new(request.into_inner().reply()))
    }
}

impl Contender for Tonic {
    async fn serve(listener: TcpListener, host: Arc<Host>) -> Result<()> {
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        // The calls that a quorum call does not wait for are reset, and many of these look like an attack.
        let mut server =
            tonic::transport::Server::builder().http2_max_pending_accept_reset_streams(Some(RESETS));
        if let Some(tls) = &host.options.tls {
            let config = ServerTlsConfig::new().identity(Identity::from_pem(&tls.certificate, &tls.key));
            server = server.tls_config(config.client_ca_root(Certificate::from_pem(&tls.ca)))?;
        }
        let server = server.add_service(PeerServer::new(Echo(host)));
        Ok(server.serve_with_incoming(incoming).await?)
    }

    async fn connect(connect: &Connect) -> Result<Self> {
        let channels = stream::iter(connect.addresses.clone()).then(|address| async move {
            let scheme = if connect.options.tls.is_some() { "https" } else { "http" };
            let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))?.tcp_nodelay(true);
            if let Some(tls) = &connect.options.tls {
                let config = ClientTlsConfig::new().identity(Identity::from_pem(&tls.certificate, &tls.key));
                endpoint = endpoint.tls_config(config.ca_certificate(Certificate::from_pem(&tls.ca)))?;
            }
            if connect.options.work.is_some() {
                endpoint = endpoint.timeout(TIMEOUT);
            }
            anyhow::Ok(if connect.lazy { endpoint.connect_lazy() } else { endpoint.connect().await? })
        });
        let channels: Vec<_> = channels.collect().await;
        let clients = channels.into_iter().map(|channel| Ok(PeerClient::new(channel?)));
        Ok(Self(clients.collect::<Result<_>>()?))
    }

    async fn call(&self, job: &Job) -> Result<()> {
        let nodes = if job.call.is_to_one() { &self.0[..1] } else { &self.0[..] };
        let calls = nodes.iter().map(|client| {
            let (mut client, request) = (client.clone(), job.request.clone());
            async move { client.echo(request).await.map(|reply| reply.into_inner().payload) }
        });
        enough(job.needed, calls, job).await
    }
}

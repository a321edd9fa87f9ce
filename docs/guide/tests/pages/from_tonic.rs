// Performs the rollout from "Moving from tonic" on three nodes, then rolls it back. The doctest includes this
// file after the page's server.

use std::net::SocketAddr;

use futures_util::stream::{self, BoxStream, StreamExt};
use gorums::{Code, Configuration, MetadataMap};
use lease::{LeaseClient as _, lease_client::LeaseClient, lease_server};
use tonic::transport::{Channel, Endpoint, server::TcpIncoming};
use tonic::{Request, Response};

const TERM: Term = Term { seconds: 1 };

/// The tonic service before the migration.
struct Old;

#[tonic::async_trait]
impl lease_server::Lease for Old {
    type WatchStream = BoxStream<'static, Result<Term, Status>>;

    async fn grant(&self, request: Request<Term>) -> Result<Response<Term>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn watch(&self, request: Request<Term>) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(stream::iter([Ok(request.into_inner())]).boxed()))
    }
}

fn check_token(metadata: &MetadataMap) -> Result<(), Status> {
    metadata.get("authorization").map(drop).ok_or_else(|| Status::unauthenticated("no token"))
}

fn token() -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", 1.into());
    metadata
}

/// Starts a server on a listener that the test keeps open across restarts. The returned future shuts the
/// server down.
fn start(port: &std::net::TcpListener, has_moved: bool) -> impl Future<Output = ()> + use<> {
    port.set_nonblocking(true).unwrap();
    let listener = tokio::net::TcpListener::from_std(port.try_clone().unwrap()).unwrap();

    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let signal = async { drop(stopped.await) };
    let serving = tokio::spawn(async move {
        if has_moved {
            return server().with_listener(listener).unwrap().serve_with_shutdown(signal).await.unwrap();
        }

        let check = |request: Request<()>| check_token(request.metadata()).map(|()| request);
        let service = lease_server::LeaseServer::with_interceptor(Old, check);
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        tonic::transport::Server::builder()
            .serve_with_incoming_shutdown(service, incoming, signal)
            .await
            .unwrap();
    });

    async move {
        drop(stop);
        serving.await.unwrap();
    }
}

/// Checks that an existing tonic client still works, and that calls without a token are still rejected.
async fn call_as_before(client: &mut LeaseClient<Channel>) {
    let request = || Request::from_parts(token(), tonic::Extensions::new(), TERM);
    // The first call may fail, because tonic may not have noticed yet that its connection has closed.
    let _ = client.grant(request()).await;

    assert_eq!(client.grant(request()).await.unwrap().into_inner(), TERM);
    assert_eq!(client.watch(request()).await.unwrap().into_inner().message().await.unwrap(), Some(TERM));

    assert_eq!(client.grant(TERM).await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(client.watch(TERM).await.unwrap_err().code(), Code::Unauthenticated);
}

async fn has_quorum(addresses: [SocketAddr; 3], metadata: MetadataMap) -> bool {
    let nodes = Configuration::builder().nodes(addresses).metadata(metadata).connect_lazy().unwrap();
    let granted = nodes.grant(TERM).majority().await;
    nodes.close().await;
    granted.is_ok()
}

async fn roll_out_and_back() {
    let ports = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = ports.each_ref().map(|port| port.local_addr().unwrap());
    let endpoints = addresses.map(|address| Endpoint::from_shared(format!("http://{address}")).unwrap());
    let mut clients = endpoints.map(|endpoint| LeaseClient::new(endpoint.connect_lazy()));
    let mut stops = ports.each_ref().map(|port| Some(start(port, false)));

    for has_moved in [true, false] {
        for node in 0..3 {
            stops[node].take().unwrap().await;
            stops[node] = Some(start(&ports[node], has_moved));

            for client in &mut clients {
                call_as_before(client).await;
            }

            let moved = if has_moved { node + 1 } else { 2 - node };
            assert_eq!(has_quorum(addresses, token()).await, moved >= 2);
            assert!(!has_quorum(addresses, MetadataMap::new()).await);
        }
    }
}

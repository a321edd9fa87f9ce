//! One accepted connection: its node streams, and its keepalive.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tonic::metadata::MetadataMap;

use crate::link::channel::Channel;
use crate::link::channel::driver::{Driver, End};
use crate::link::channel::network::Network;
use crate::link::node::Node;
use crate::link::router::MessageRouter;
use crate::parts::{Part, Parts};
use crate::server::connect::ConnectRequest;
use crate::server::dispatch::Dispatcher;
use crate::server::fence::Fence;
#[cfg(feature = "grpc")]
use crate::server::grpc::{self, GrpcPeer};
use crate::server::handshake::{self, Accepted, Refused};
use crate::server::registry::{Claim, Registration};
use crate::server::session::{Peer, Session};
use crate::server::tasks::Counted;
use crate::server::{Shared, identity};
use crate::transport::{
    BoxedIo, Duplex, LeanStream, OFFERED_FEATURES, Opened, PeerCertificates, TransportError,
};
use crate::wire;

/// The parts of the task of a connection, in order.
const STOPPING: usize = 0;
const CONNECTION: usize = 1;
const UNUSED: usize = 2;

/// The number of the only stream of a channel: each accepted stream has its own channel.
const EPOCH: u32 = 0;

/// Who is at the other end of a connection.
#[derive(Clone)]
struct Client {
    address: Option<SocketAddr>,
    certificates: Option<PeerCertificates>,
    /// The node at the other end, if it can be called back. Known once the first stream is open. Further streams are
    /// for requests with other order keys.
    node: Arc<SetOnce<Option<Node>>>,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(server: Arc<Shared>, io: BoxedIo, address: Option<SocketAddr>) {
    // Boxed, so that what it takes is free again when it is done.
    let accepting = Box::pin(handshake::accept(&server, io));
    // A client that is silent must not hold up a shutdown.
    let Some(accepted) = server.pool.closing().run_until_cancelled(accepting).await else { return };
    match accepted {
        Ok(accepted) => {
            if let Err(error) = run(&server, accepted, address).await {
                tracing::debug!(peer = ?address, %error, "connection ended");
            }
        }
        Err(Refused { error, only_looked: true }) => {
            tracing::debug!(peer = ?address, %error, "connection ended");
        }
        Err(Refused { error, only_looked: false }) => server.refusals.log(address, error),
    }
}

async fn run(
    server: &Arc<Shared>,
    accepted: Accepted,
    address: Option<SocketAddr>,
) -> Result<(), TransportError> {
    let Accepted { mut connection, certificates } = accepted;
    let client = Client { address, certificates, node: Arc::default() };
    let streams = TaskTracker::new();
    streams.close();
    let limit = server.options.idle_timeout;
    let mut unused = pin!(unused(&streams, limit));
    let mut stopping = pin!(server.pool.closing().cancelled().fuse());
    let mut leaving = false;
    let parts = Parts::<3>::new();
    loop {
        let accepted = poll_fn(|cx| {
            parts.poll(cx, |part, cx| match part {
                STOPPING => {
                    if !stopping.is_terminated() && stopping.as_mut().poll(cx).is_ready() {
                        connection.graceful_shutdown();
                    }
                    Part::Waits
                }
                CONNECTION => connection.poll_accept(cx).into(),
                UNUSED.. => {
                    let is_unused = unused.as_mut().poll(cx).is_ready();
                    if is_unused && server.has_grpc_services() && !leaving {
                        // This tells gRPC clients to reconnect, without losing the calls that they are making.
                        leaving = true;
                        connection.graceful_shutdown();
                        unused.set(self::unused(&streams, limit));
                        return Part::Yields;
                    }
                    if is_unused { Part::Ready(Err(TransportError::Unused(limit))) } else { Part::Waits }
                }
            })
        });
        let Some(opened) = accepted.await? else { return Ok(()) };
        accept_stream(server, opened, &client, &streams);
        if !streams.is_empty() {
            unused.set(self::unused(&streams, limit));
        }
        parts.wake(UNUSED);
    }
}

/// Resolves when there has been no node stream for `limit`. To be made anew for each one.
async fn unused(streams: &TaskTracker, limit: Duration) {
    streams.wait().await;
    sleep(limit).await;
}

fn accept_stream(
    server: &Arc<Shared>,
    (request, mut respond, lean): Opened,
    client: &Client,
    streams: &TaskTracker,
) {
    let (head, body) = request.into_parts();
    #[cfg(feature = "grpc")]
    if head.method == Method::POST
        && let Some(route) = server.grpc.route(head.uri.path())
    {
        let Client { address, certificates, .. } = client.clone();
        let peer = GrpcPeer { address, certificates };
        let call = grpc::run(server.clone(), route, head, body, respond, peer);
        server.tasks.spawn(Counted::GrpcCall, Box::pin(streams.track_future(call)));
        return;
    }
    if let Some((status, grpc)) = refusal(&head.method, head.uri.path()) {
        let mut response = grpc_response();
        *response.status_mut() = status;
        if let Some(grpc) = grpc {
            // Cannot fail: a header map has room for the three headers of a status.
            let _ = grpc.add_header(response.headers_mut());
        }
        // Fails if the client has reset the stream. This does not affect the other streams of the connection.
        let _ = respond.send_response(response, true);
        return;
    }
    let claim = Claim::of(&head.headers);
    let mut opening = Opening { headers: head.headers, body, respond, lean, client: client.clone(), claim };
    let is_member = |id| server.registry.is_member(id);
    match identity::check(claim, client.certificates.as_ref(), is_member) {
        Ok(claim) => opening.claim = claim,
        Err(status) => return opening.refuse(server, &status),
    }
    let stream = if server.hooks.is_empty() && claim != Claim::Further {
        let Some(stream) = opening.open(server) else { return };
        stream.run().left_future()
    } else {
        let server = server.clone();
        // Boxed, so that streams of servers without hooks have no room for it.
        let asked = Box::pin(async move {
            if let Some(stream) = opening.ask(&server).await {
                stream.run().await;
            }
        });
        asked.right_future()
    };
    server.tasks.spawn(Counted::Stream, Box::pin(streams.track_future(stream)));
}

pub(super) fn grpc_response() -> Response<()> {
    let mut response = Response::new(());
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// The answer to a request for a node stream.
fn announcing_response() -> Response<()> {
    let mut response = grpc_response();
    response.headers_mut().insert(wire::FEATURES, HeaderValue::from_static(OFFERED_FEATURES));
    response
}

/// A node stream that a client wants to open.
struct Opening {
    headers: HeaderMap,
    body: RecvStream,
    respond: SendResponse<bytes::Bytes>,
    lean: LeanStream,
    client: Client,
    claim: Claim,
}

impl Opening {
    /// Asks the connect hooks, or waits for their decision about the first stream of the connection. `None` if the
    /// stream was refused or is gone.
    async fn ask(mut self, server: &Shared) -> Option<NodeStream> {
        let limit = server.options.handshake_timeout;
        if self.claim == Claim::Further {
            let first = tokio::select! {
                biased;
                _ = poll_fn(|cx| self.respond.poll_reset(cx)) => return None,
                first = timeout(limit, self.client.node.wait()) => first.is_ok(),
            };
            if !first {
                self.refuse(
                    server,
                    &tonic::Status::failed_precondition("the connection has no first stream"),
                );
                return None;
            }
            return self.open(server);
        }
        let request = ConnectRequest {
            address: self.client.address,
            metadata: MetadataMap::from_headers(self.headers.clone()),
            claim: self.claim,
            certificates: self.client.certificates.clone(),
            #[cfg(feature = "grpc")]
            grpc_path: None,
        };
        let decision = tokio::select! {
            biased;
            _ = poll_fn(|cx| self.respond.poll_reset(cx)) => return None,
            decision = server.hooks.ask(request, limit) => decision,
        };
        match decision {
            Ok(()) => self.open(server),
            Err(status) => {
                self.refuse(server, &status);
                None
            }
        }
    }

    /// Opens the stream; `None` if its client has opened a newer one, or has reset this one.
    fn open(mut self, server: &Shared) -> Option<NodeStream> {
        let Some(fence) = server.fences.enter(&self.headers) else {
            self.respond.send_reset(Reason::REFUSED_STREAM);
            return None;
        };
        let sink = self.respond.send_response(announcing_response(), false).ok()?;
        let duplex = Duplex::accepted(sink, self.body, self.lean);
        Some(NodeStream::new(server, &self.headers, fence, self.client, self.claim, duplex))
    }

    /// Refuses the stream with a status. The response also has the features header, which tells the client that none of
    /// its requests was handled. A status without this header may also be the end of a stream that was served.
    fn refuse(mut self, server: &Shared, status: &tonic::Status) {
        server.refusals.log(self.client.address, format_args!("{:?}: {}", status.code(), status.message()));
        let mut response = announcing_response();
        // Without the status, if its metadata does not fit, the stream ends all the same.
        let _ = status.add_header(response.headers_mut());
        let _ = self.respond.send_response(response, true);
    }
}

/// Why a request is no node stream.
fn refusal(method: &Method, path: &str) -> Option<(StatusCode, Option<tonic::Status>)> {
    if path != wire::NODE_STREAM {
        // The answer must not reveal which services exist, because no connect hook was asked.
        let status = tonic::Status::unimplemented(format!(
            "no gRPC service for {path} here; methods of gorums services are called over the stream {}",
            wire::NODE_STREAM
        ));
        return Some((StatusCode::OK, Some(status)));
    }
    (method != Method::POST).then_some((StatusCode::METHOD_NOT_ALLOWED, None))
}

/// A node stream that a client has opened.
struct NodeStream {
    /// Absent once nobody is there to be called.
    registration: Option<Registration>,
    driver: Driver<Network>,
    fence: Fence,
}

impl NodeStream {
    fn new(
        server: &Shared,
        headers: &HeaderMap,
        fence: Fence,
        client: Client,
        claim: Claim,
        duplex: Duplex,
    ) -> Self {
        let Client { address, certificates, node } = client;
        let name = address.map_or_else(|| "unknown".into(), |address| address.to_string());
        let registration = server
            .registry
            .enter(claim, fence.has_name(), |id| Channel::new(server.pool.clone(), id, name.into()));
        let channel = registration.channel().clone();
        let node = if claim == Claim::Further {
            node.get().cloned().flatten()
        } else {
            // If a client opens several streams at once, its first claim counts.
            let _ = node.set(registration.node().cloned());
            registration.node().cloned()
        };
        let metadata = MetadataMap::from_headers(headers.clone());
        let peer = Peer { address, metadata, certificates, node };
        let session =
            Session::new(peer, channel.clone(), server.tasks.clone(), Some(server.registry.clone()));
        let dispatcher = Box::new(Dispatcher::new(server.services.clone(), session));
        let router = MessageRouter::new(channel.clone(), Some(dispatcher));
        let mut network = Network::new(duplex, channel, EPOCH);
        network.announced(&router, headers);
        Self { registration: Some(registration), driver: Driver::new(network, router, EPOCH), fence }
    }

    /// Runs the stream to its end, which comes at once if the client opens a newer one.
    async fn run(mut self) {
        let lost = |()| End::Lost(TransportError::Superseded);
        let end = if self.may_start().await {
            let mut superseded = pin!(self.fence.superseded());
            self.driver.run(|_, cx| superseded.as_mut().poll(cx).map(lost)).await
        } else {
            lost(())
        };
        if let End::Lost(error) = &end {
            tracing::debug!(peer = %self.driver.channel().address(), %error, "node stream ended");
        }
        drop(self.registration);
        let dispatcher = self.driver.end(&end);
        drop(self.driver);
        if let Some(dispatcher) = dispatcher {
            dispatcher.finish().await;
        }
    }

    /// Waits until an older stream of the client has ended. False if a newer one was opened first. If the client
    /// disconnects meanwhile, it can no longer be called, but its requests are still handled.
    async fn may_start(&mut self) -> bool {
        let wait = self.fence.wait();
        tokio::pin!(wait);
        tokio::select! {
            biased;
            may_start = &mut wait => return may_start,
            error = poll_fn(|cx| self.driver.transport().poll_gone(cx)) => {
                self.registration = None;
                self.driver.channel().go_down(error.to_source(), true);
            }
        }
        wait.await
    }
}

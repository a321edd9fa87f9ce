//! One accepted connection: its node streams, and its keepalive.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, FusedFuture};
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::HeaderMap;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use crate::peer::access::ConnectionId;
use crate::server::accept::handshake::{self, Accepted, Refused};
use crate::server::accept::incoming::Incoming;
use crate::server::accept::opening;
use crate::server::accept::stream::NodeStream;
#[cfg(feature = "grpc")]
use crate::server::grpc::{self, GrpcServices};
use crate::server::peers::origin::{Origin, OwnConnection};
use crate::server::refusal;
use crate::server::serving::{MAX_CALLS_LIKE_TONIC, Serving};
use crate::server::tasks::Counted;
use crate::transport::{Duplex, LeanStream, Opened, ServerConnection, TransportError};
use crate::util::parts::{Part, Parts};
use crate::wire;

/// The parts of the task of a connection, in order.
const STOPPING: usize = 0;
const CONNECTION: usize = 1;
const UNUSED: usize = 2;

/// The time for a peer that was shut out to read why, before its connection is closed.
const HANG_UP_DELAY: Duration = Duration::from_millis(500);

/// How often an idle connection checks whether its last replies have arrived.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The streams of a connection by default: one for each order key, or as many as gRPC clients expect.
const NODE_STREAMS: u32 = 16;
const GRPC_STREAMS: u32 = 1024;

/// The services to which the streams of a connection can go.
pub(crate) struct Acceptor {
    pub(crate) server: Arc<Serving>,
    #[cfg(feature = "grpc")]
    pub(crate) grpc: GrpcServices,
}

impl Acceptor {
    /// How many streams a connection may have.
    fn max_streams(&self) -> u32 {
        let options = &self.server.options;
        let usual = if self.has_grpc_services() { GRPC_STREAMS } else { NODE_STREAMS };
        options.max_streams.unwrap_or(options.like_tonic().map_or(usual, |_| MAX_CALLS_LIKE_TONIC))
    }

    /// Whether the server also offers ordinary gRPC services.
    #[cfg_attr(
        not(feature = "grpc"),
        expect(clippy::unused_self, reason = "there are none without the feature")
    )]
    fn has_grpc_services(&self) -> bool {
        #[cfg(feature = "grpc")]
        return !self.grpc.is_empty() || self.grpc.plain.is_some();
        #[cfg(not(feature = "grpc"))]
        false
    }
}

/// Serves a connection until it ends.
pub(crate) async fn serve(acceptor: &Acceptor, incoming: Incoming, id: ConnectionId) {
    let (server, Incoming { io, address, verified }) = (&acceptor.server, incoming);
    // Boxed, so that what it takes is free again when it is done.
    let accepting =
        handshake::accept(server, io, acceptor.max_streams(), acceptor.has_grpc_services()).boxed();
    // A client that is silent must not hold up a shutdown.
    let Some(accepted) = server.pool.closing().run_until_cancelled(accepting).await else { return };
    let error = match accepted {
        Ok(Accepted { connection, certificates }) => {
            let origin = Origin {
                address,
                certificates: certificates.or(verified),
                needs_proof: server.security.has_optional_certificates(),
                is_pinned: server.security.pins().is_some(),
                connection: Some(id),
                hop: connection.hop.clone(),
                ..Origin::default()
            };
            let Err(error) = run(acceptor, connection, origin).await else { return };
            error
        }
        Err(Refused { error, only_looked: true }) => error,
        Err(Refused { error, only_looked: false }) => return server.refusals.log(address, &error),
    };
    tracing::debug!(peer = ?address, %error, "connection ended");
}

async fn run(
    acceptor: &Acceptor,
    mut connection: Box<ServerConnection>,
    mut origin: Origin,
) -> Result<(), TransportError> {
    let server = &acceptor.server;
    let own: Arc<OwnConnection> = origin.own.insert(Arc::default()).clone();
    let mut unwelcome = pin!(async {
        own.unwelcome.cancelled().await;
        sleep(HANG_UP_DELAY).await;
    });
    let streams = TaskTracker::new();
    streams.close();
    let like_tonic = server.options.like_tonic();
    let mut limit = like_tonic.map_or(server.options.idle_timeout, |tonic| tonic.idle_timeout);
    let mut unused = pin!(unused(&streams, limit));
    let mut stopping = pin!(server.pool.closing().cancelled().fuse());
    let (mut leaving, mut is_node) = (false, false);
    // Ends the connection of a gorums peer in a shutdown that waits longer for gRPC clients.
    let mut drained: Option<BoxFuture<'_, ()>> = None;
    let parts = Parts::<3>::new();
    loop {
        let accepted = poll_fn(|cx| {
            parts.poll(cx, |part, cx| match part {
                STOPPING => {
                    if !stopping.is_terminated() && stopping.as_mut().poll(cx).is_ready() {
                        connection.graceful_shutdown();
                    }
                    if drained.as_mut().is_some_and(|drained| drained.as_mut().poll(cx).is_ready()) {
                        return Part::Ready(Ok(None));
                    }
                    unwelcome.as_mut().poll(cx).map(|()| Ok(None)).into()
                }
                CONNECTION => connection.poll_accept(cx).into(),
                UNUSED.. => {
                    let is_unused = unused.as_mut().poll(cx).is_ready();
                    if is_unused && connection.check_delivery() {
                        unused.set(self::unused(&streams, DELIVERY_CHECK_INTERVAL));
                        return Part::Yields;
                    }
                    if is_unused && acceptor.has_grpc_services() && !leaving {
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
        if !is_node && opened.0.uri().path() == wire::NODE_STREAM {
            (is_node, limit) = (true, server.options.idle_timeout);
            connection.treat_as_node(&server.pool.options().transport);
            let draining =
                || server.pool.closing().cancelled().then(|()| sleep(server.options.drain_timeout));
            drained = like_tonic.map(|_| draining().boxed());
            parts.wake(STOPPING);
        }
        accept_stream(acceptor, opened, &origin, &streams);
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
    acceptor: &Acceptor,
    (request, mut respond, lean): Opened,
    origin: &Origin,
    streams: &TaskTracker,
) {
    let (server, (head, body)) = (&acceptor.server, request.into_parts());
    #[cfg(feature = "grpc")]
    if head.method == http::Method::POST
        && opening::is_grpc(&head)
        && let Some(route) = acceptor.grpc.route(head.uri.path())
    {
        let call = grpc::run(server.clone(), route, head, body, respond, origin.clone());
        server.grpc_tasks().spawn(Counted::GrpcCall, Box::pin(streams.track_future(call)));
        return;
    }
    if let Some(response) = opening::misdirected(&head, &origin.hop) {
        // Fails if the client has reset the stream. This does not affect the other streams of the connection.
        let _ = respond.send_response(response, true);
        return;
    }
    // Boxed, so that its memory is free again when it is done.
    let opening = open(server.clone(), head.headers, (body, respond, lean), origin.clone()).boxed();
    let (shared, in_use) = (server.clone(), streams.token());
    let stream = async move {
        if let Some(stream) = opening.await {
            stream.run(&shared).await;
        }
        drop(in_use);
    };
    server.tasks.spawn(Counted::Stream, Box::pin(stream));
}

/// Answers the request for a node stream. `None` if the stream was refused or is gone.
async fn open(
    server: Arc<Serving>,
    headers: HeaderMap,
    (body, mut respond, lean): (RecvStream, SendResponse<Bytes>, LeanStream),
    origin: Origin,
) -> Option<Box<NodeStream>> {
    let admitted = tokio::select! {
        biased;
        admitted = refusal::admit(&server, &headers, &origin, None) => admitted,
        _ = poll_fn(|cx| respond.poll_reset(cx)) => return None,
    };
    // Sending fails if the client has reset the stream.
    let refuse = |status: &_| drop(respond.send_response(opening::refused(status, &origin.hop), true));
    let client = admitted.inspect_err(refuse).ok()?;
    let Some(fence) = server.fences.enter(&headers) else {
        respond.send_reset(Reason::REFUSED_STREAM);
        return None;
    };
    let accept =
        |response| respond.send_response(response, false).map(|sink| Duplex::accepted(sink, body, lean));
    NodeStream::open(&server, client, fence, headers, &origin, accept).ok()
}

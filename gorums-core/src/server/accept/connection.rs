//! Serves an accepted connection: accepts its streams and drives its keepalive.

use std::future::{Future, poll_fn};
use std::ops::ControlFlow::{Break, Continue};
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
use crate::server::accept::linger::{Ending, HANG_UP_DELAY, Linger};
use crate::server::accept::opening;
use crate::server::accept::stream::NodeStream;
#[cfg(feature = "grpc")]
use crate::server::grpc::{self, GrpcServices};
use crate::server::peers::origin::{Origin, OwnConnection};
use crate::server::refusal;
use crate::server::serving::{MAX_CALLS_LIKE_TONIC, Serving};
use crate::server::tasks::Counted;
use crate::transport::{AcceptedStream, Duplex, LeanStream, ServerConnection, TransportError};
use crate::util::parts::{Part, Parts};
use crate::wire;

/// Indices for the parts of the connection task, in the order in which the parts are polled.
const STOPPING: usize = 0;
const CONNECTION: usize = 1;
const IDLE: usize = 2;

/// How often an idle connection checks whether its last replies have reached the client.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The default stream limits per connection. A node needs one stream per order key, while plain gRPC clients
/// expect a much higher limit.
const NODE_STREAMS: u32 = 16;
const GRPC_STREAMS: u32 = 1024;

/// The services to which a connection's streams are routed.
pub(crate) struct Acceptor {
    pub(crate) server: Arc<Serving>,
    #[cfg(feature = "grpc")]
    pub(crate) grpc: GrpcServices,
}

impl Acceptor {
    /// Returns the stream limit per connection.
    fn max_streams(&self) -> u32 {
        let options = &self.server.options;
        let default_limit = if self.has_grpc_services() { GRPC_STREAMS } else { NODE_STREAMS };
        options.max_streams.unwrap_or(options.like_tonic().map_or(default_limit, |_| MAX_CALLS_LIKE_TONIC))
    }

    /// Whether the server also offers plain gRPC services.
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
    let server = &acceptor.server;
    let Incoming { io, address, verified } = incoming;

    // Box the future, so that its memory is freed as soon as it completes.
    let accepting =
        handshake::accept(server, io, acceptor.max_streams(), acceptor.has_grpc_services()).boxed();
    // Abandon the handshake on shutdown, so that a client that sends nothing cannot delay the server.
    let Some(accepted) = server.pool.closing().run_until_cancelled(accepting).await else { return };

    let error = match accepted {
        Ok(Accepted { mut connection, certificates }) => {
            let own = Arc::<OwnConnection>::default();
            let origin = Origin {
                address,
                own: Some(own.clone()),
                certificates: certificates.or(verified),
                needs_proof: !server.security.is_plain(),
                is_pinned: server.security.pins().is_some(),
                connection: Some(id),
                hop: connection.hop.clone(),
                #[cfg(feature = "_mount")]
                extensions: http::Extensions::new(),
            };

            let linger = Linger::new(&server.pool, &own, connection.activity());
            let ended = run(acceptor, &mut connection, origin, &linger).await;
            let Err(error) = linger.finish(ended, &mut connection).await else { return };
            error
        }
        Err(Refused { error, is_probe: true }) => error,
        Err(Refused { error, is_probe: false }) => return server.refusals.log(address, &error),
    };
    tracing::debug!(peer = ?address, %error, "connection ended");
}

/// Accepts the connection's streams, until it has no more use.
async fn run(
    acceptor: &Acceptor,
    connection: &mut ServerConnection,
    origin: Origin,
    linger: &Linger<'_>,
) -> Result<Ending, TransportError> {
    let server = &acceptor.server;
    let mut evicted = pin!(async {
        linger.connection.evicted.cancelled().await;
        sleep(HANG_UP_DELAY).await;
    });

    let streams = TaskTracker::new();
    streams.close();
    let like_tonic = server.options.like_tonic();
    let mut idle_timeout = like_tonic.map_or(server.options.idle_timeout, |tonic| tonic.idle_timeout);
    let mut idle = pin!(idle(&streams, idle_timeout));

    let mut stopping = pin!(server.pool.closing().cancelled().fuse());
    let mut goaway_sent = false;
    let mut is_node = false;
    // Closes a gorums peer's connection at the drain timeout, even if shutdown waits longer for gRPC clients.
    let mut drained: Option<BoxFuture<'_, ()>> = None;
    let mut lingering: Option<BoxFuture<'_, ()>> = None;
    let mut parts = Parts::<3>::new();

    loop {
        let accepted = poll_fn(|cx| {
            parts.poll(cx, |part, cx| match part {
                STOPPING => {
                    if !stopping.is_terminated() && stopping.as_mut().poll(cx).is_ready() {
                        connection.graceful_shutdown();
                        linger.begin_stop();
                        let grace =
                            server.options.drain_timeout.grace.filter(|_| is_node || like_tonic.is_none());
                        lingering = grace.map(|grace| linger.until_silent(&streams, grace).boxed());
                    }
                    while lingering.as_mut().is_some_and(|lingering| lingering.as_mut().poll(cx).is_ready()) {
                        if !connection.has_streams() {
                            return Part::Ready(Ok(Break(Ending::Abandoned)));
                        }
                        lingering = Some(linger.until_silent(&streams, HANG_UP_DELAY).boxed());
                    }
                    if drained.as_mut().is_some_and(|drained| drained.as_mut().poll(cx).is_ready()) {
                        return Part::Ready(Ok(Break(Ending::Abandoned)));
                    }
                    evicted.as_mut().poll(cx).map(|()| Ok(Break(Ending::Evicted))).into()
                }
                CONNECTION => connection
                    .poll_accept(cx)
                    .map_ok(|opened| opened.map_or(Break(Ending::Completed), Continue))
                    .into(),
                IDLE.. => {
                    let is_idle = idle.as_mut().poll(cx).is_ready();
                    if is_idle && connection.check_delivery() {
                        idle.set(self::idle(&streams, DELIVERY_CHECK_INTERVAL));
                        return Part::Yields;
                    }
                    if is_idle && acceptor.has_grpc_services() && !goaway_sent {
                        // GOAWAY tells gRPC clients to reconnect without losing calls in flight.
                        goaway_sent = true;
                        connection.graceful_shutdown();
                        idle.set(self::idle(&streams, idle_timeout));
                        return Part::Yields;
                    }
                    if is_idle { Part::Ready(Err(TransportError::Unused(idle_timeout))) } else { Part::Waits }
                }
            })
        });
        let opened = match accepted.await? {
            Continue(opened) => opened,
            Break(ending) => return Ok(ending),
        };

        let (request, ..) = &opened;
        if !is_node && request.uri().path() == wire::NODE_STREAM {
            // From now on, the stricter timeouts for gorums peers apply to this connection.
            is_node = true;
            idle_timeout = server.options.idle_timeout;
            connection.treat_as_node(&server.pool.options().transport);

            let draining =
                || server.pool.closing().cancelled().then(|()| sleep(server.options.drain_timeout.total));
            drained = like_tonic.map(|_| draining().boxed());
            parts.wake(STOPPING);
        }

        // A node stream batches its replies, but each gRPC call replies from its own task. Yielding lets
        // those replies share a write.
        parts.set_eager(is_node);
        connection.set_eager(is_node);

        accept_stream(acceptor, opened, &origin, &streams);
        if !streams.is_empty() {
            idle.set(self::idle(&streams, idle_timeout));
        }
        parts.wake(IDLE);
    }
}

/// Resolves once no stream has been open for `idle_timeout`. Must be recreated whenever a stream opens.
async fn idle(streams: &TaskTracker, idle_timeout: Duration) {
    streams.wait().await;
    sleep(idle_timeout).await;
}

fn accept_stream(
    acceptor: &Acceptor,
    (request, mut respond, lean): AcceptedStream,
    origin: &Origin,
    streams: &TaskTracker,
) {
    let server = &acceptor.server;
    let (head, body) = request.into_parts();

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
        // Ignore the error. Sending fails if the client has reset this stream, which does not affect the
        // connection's other streams.
        let _ = respond.send_response(response, true);
        return;
    }

    // Box the future, so that its memory is freed as soon as it completes.
    let opening = open(server.clone(), head.headers, (body, respond, lean), origin.clone()).boxed();
    let shared = server.clone();
    let in_use = streams.token();
    let stream = async move {
        if let Some(stream) = opening.await {
            stream.run(&shared).await;
        }
        drop(in_use);
    };
    server.tasks.spawn(Counted::Stream, Box::pin(stream));
}

/// Responds to a request to open a node stream. Returns `None` if the stream was rejected or has closed.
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

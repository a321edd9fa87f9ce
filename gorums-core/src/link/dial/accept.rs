//! Waits until the node has accepted a stream, and decides whether a server is a node at all.
//!
//! A server proves that it is a node by accepting the stream in its headers, or by sending a gorums message.
//! A ping response or a status of 200 proves nothing, because proxies and other servers send those too.
//!
//! An older Go server, such as commit 3241d25b, does neither until it has a request to answer, so a silent
//! stream gets the benefit of the doubt:
//!
//! | the next hop | without proof, the stream is used |
//! |---|---|
//! | has grpc-go's HTTP/2 settings, and has sent no headers | once it has answered a ping |
//! | has sent gRPC headers | once the stream has stayed open and silent for [`STABLE_STREAM_AGE`] |
//!
//! A server loses that benefit when it answers a stream in any other way. Its node then stays down until a
//! stream brings proof, which a [probe](wire::PROBE) elicits from any Go server.

use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use http::HeaderMap;
use tokio::time::timeout;

use crate::link::dial::connection::Connection;
use crate::link::dial::redial::STABLE_STREAM_AGE;
use crate::transport::{Duplex, Traffic, TransportError};
use crate::wire;

/// Extra time, on top of the connect timeout, for the server to run its connect hooks. This matches the
/// hooks' default time limit.
const CONNECT_HOOK_ALLOWANCE: Duration = Duration::from_secs(5);

/// Whether a server that sends no message is taken for an idle Go node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    Trusted,
    Distrusted,
}

/// The evidence so far that a stream's server is a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The server has spoken gorums, or has behaved like an idle Go node.
    MayBeNode,
    Down,
}

impl Silence {
    /// Judges a stream that has ended, possibly with an `error`, and updates the trust for the next one.
    pub(super) fn judge(&mut self, traffic: Traffic, error: Option<&TransportError>) -> Verdict {
        if traffic.has_spoken_gorums {
            *self = Self::Trusted;
            return Verdict::MayBeNode;
        }

        // An idle Go node sends no headers, and does not end the stream.
        if error.is_none_or(|error| traffic.received == 0 && error.is_interruption()) {
            return Verdict::MayBeNode;
        }
        *self = Self::Distrusted;
        Verdict::Down
    }
}

/// Waits until the node has accepted the stream. Returns the response headers, or `None` if the stream can be
/// used before they arrive. `connection` is `Some` only for the main stream.
pub(super) async fn accepted(
    duplex: &mut Duplex,
    connection: Option<&mut Connection>,
    connect_timeout: Duration,
    silence: &mut Silence,
) -> Result<Option<HeaderMap>, TransportError> {
    let accepted = wait_for_acceptance(duplex, connection, connect_timeout, *silence).await;
    if let Err(error) = &accepted {
        silence.judge(duplex.traffic(), Some(error));
    }
    accepted
}

async fn wait_for_acceptance(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
    connect_timeout: Duration,
    silence: Silence,
) -> Result<Option<HeaderMap>, TransportError> {
    let mut headers = None;
    // No timeout is needed here: the keepalive ends the connection if a ping gets no answer.
    if connection.is_some() {
        headers = wait_for_headers(duplex, connection.as_deref_mut(), WaitUntil::Pong).await?;
        if headers.is_none() && duplex.hop().is_rust_node() {
            headers = wait_for_headers(duplex, connection.as_deref_mut(), WaitUntil::Headers).await?;
        }
    }

    if headers.is_some() {
        if poll_fn(|cx| duplex.poll_first_message(cx)).now_or_never().transpose()?.is_some() {
            return Ok(headers);
        }
    } else if duplex.hop().is_rust_node() || duplex.hop().is_go_node() && silence == Silence::Trusted {
        return Ok(None);
    }

    let limit = connect_timeout.saturating_add(CONNECT_HOOK_ALLOWANCE);
    timeout(limit, probe(duplex, connection, headers, silence))
        .await
        .map_err(|_| TransportError::NotAccepted(limit))?
}

/// Calls an unknown method, to which a Go server replies with its headers and an error. Returns the headers
/// once the stream can be used.
async fn probe(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
    mut headers: Option<HeaderMap>,
    silence: Silence,
) -> Result<Option<HeaderMap>, TransportError> {
    let mut probe = BytesMut::new();
    wire::encode(&mut probe, &wire::Outline::reply(0, wire::PROBE), 0, |_| {});
    duplex.negotiated();
    // Ignore a failed send, because the waits below report why the stream ended.
    let _ = duplex.send(&[probe.freeze()]);

    if headers.is_none() {
        headers = wait_for_headers(duplex, connection.as_deref_mut(), WaitUntil::Headers).await?;
    }

    match timeout(STABLE_STREAM_AGE, wait_for_first_message(duplex, connection.as_deref_mut())).await {
        Ok(result) => result?,
        Err(_) if silence == Silence::Trusted && !duplex.has_partial_first_message() => {}
        Err(_) => wait_for_first_message(duplex, connection).await?,
    }
    Ok(headers)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitUntil {
    Headers,
    /// Wait until the response headers arrive or the first ping is answered.
    Pong,
}

async fn wait_for_headers(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
    until: WaitUntil,
) -> Result<Option<HeaderMap>, TransportError> {
    poll_fn(|cx| {
        let has_pong = poll_connection(duplex, connection.as_deref_mut(), cx);
        match duplex.poll_headers(cx) {
            Poll::Pending if has_pong && until == WaitUntil::Pong => Poll::Ready(Ok(None)),
            headers => headers,
        }
    })
    .await
}

async fn wait_for_first_message(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
) -> Result<(), TransportError> {
    poll_fn(|cx| {
        if duplex.traffic().has_spoken_gorums {
            return Poll::Ready(Ok(()));
        }
        poll_connection(duplex, connection.as_deref_mut(), cx);
        duplex.poll_first_message(cx)
    })
    .await
}

/// Drives the main stream's connection. Returns whether it is alive and has answered a ping.
fn poll_connection(duplex: &Duplex, connection: Option<&mut Connection>, cx: &mut Context<'_>) -> bool {
    // Rust nodes do not limit pings, so keep pinging them to detect a connection that dies before the headers
    // arrive.
    let is_direct = duplex.hop().is_rust_node();
    let traffic = Traffic { announced: is_direct, is_direct, ..duplex.traffic() };
    connection.is_some_and(|connection| {
        connection.poll(traffic, cx).is_pending() && connection.ping_round_trip().is_some()
    })
}

//! Waits until the node has accepted a stream. A ping response is not enough, because it may come from a
//! proxy.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use http::HeaderMap;
use tokio::time::timeout;

use crate::link::dial::connection::Connection;
use crate::transport::{Duplex, Traffic, TransportError};
use crate::wire;

/// Extra time, on top of the connect timeout, for the server to run its connect hooks. This matches the
/// hooks' default time limit.
const CONNECT_HOOK_ALLOWANCE: Duration = Duration::from_secs(5);

/// Waits until the node has accepted the stream. Returns the response headers, or `None` if the stream can be
/// used before they arrive. `connection` is `Some` only for the main stream.
pub(super) async fn accepted(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
    connect_timeout: Duration,
) -> Result<Option<HeaderMap>, TransportError> {
    let is_main = connection.is_some();
    // No timeout is needed here: the keepalive ends the connection if its first ping gets no answer.
    if is_main
        && let Some(headers) = wait_for_headers(duplex, connection.as_deref_mut(), WaitUntil::Pong).await?
    {
        return Ok(Some(headers));
    }

    let hop = duplex.hop();
    if hop.is_go_node() || (hop.is_rust_node() && !is_main) {
        return Ok(None);
    }
    if hop.is_rust_node() {
        return wait_for_headers(duplex, connection, WaitUntil::Headers).await;
    }

    // A Go server does not send its headers until it sends its first message. Call an unknown method, so that
    // the server sends an error reply along with the headers.
    let mut probe = BytesMut::new();
    wire::encode(&mut probe, &wire::Outline::reply(0, wire::PROBE), 0, |_| {});
    duplex.negotiated();
    // Ignore a failed send, because the wait for headers below reports why the stream ended.
    let _ = duplex.send(&[probe.freeze()]);

    let limit = connect_timeout.saturating_add(CONNECT_HOOK_ALLOWANCE);
    timeout(limit, wait_for_headers(duplex, connection, WaitUntil::Headers))
        .await
        .map_err(|_| TransportError::NotAccepted(limit))?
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
        // Rust nodes do not limit pings, so keep pinging them to detect a connection that dies before the
        // headers arrive.
        let is_direct = duplex.hop().is_rust_node();
        let traffic = Traffic { announced: is_direct, is_direct, ..duplex.traffic() };
        let has_pong = connection.as_mut().is_some_and(|connection| {
            connection.poll(traffic, cx).is_pending() && connection.ping_round_trip().is_some()
        });

        match duplex.poll_headers(cx) {
            Poll::Pending if has_pong && until == WaitUntil::Pong => Poll::Ready(Ok(None)),
            headers => headers,
        }
    })
    .await
}

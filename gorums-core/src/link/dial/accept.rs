//! Waits until the node has accepted a stream. The answer to a ping does not show that: it may come from a proxy.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use http::HeaderMap;
use tokio::time::timeout;

use crate::link::dial::connection::Connection;
use crate::transport::{Duplex, Traffic, TransportError};
use crate::wire;

/// The time for connect hooks, on top of the connect timeout: the default limit of servers.
const HOOKS: Duration = Duration::from_secs(5);

/// Returns the headers of the response, or `None` if the stream may be used before they come. `connection` is given for
/// the main stream.
pub(super) async fn accepted(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
    connect_timeout: Duration,
) -> Result<Option<HeaderMap>, TransportError> {
    let is_main = connection.is_some();
    // The keepalive limits this wait.
    if is_main && let Some(headers) = headers(duplex, connection.as_deref_mut(), Until::Pong).await? {
        return Ok(Some(headers));
    }
    let hop = duplex.hop();
    if hop.is_go_node() || hop.is_rust_node() && !is_main {
        return Ok(None);
    }
    if hop.is_rust_node() {
        return headers(duplex, connection, Until::Headers).await;
    }
    // A Go server sends its headers only with its first message. It answers an unknown method with an error.
    let mut probe = BytesMut::new();
    wire::encode(&mut probe, &wire::Outline::reply(0, wire::PROBE), 0, |_| {});
    duplex.negotiated();
    // If the stream has ended, its response tells why.
    let _ = duplex.send(&[probe.freeze()]);
    let limit = connect_timeout.saturating_add(HOOKS);
    timeout(limit, headers(duplex, connection, Until::Headers))
        .await
        .map_err(|_| TransportError::NotAccepted(limit))?
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    Headers,
    /// The headers, or the answer to the first ping.
    Pong,
}

async fn headers(
    duplex: &mut Duplex,
    mut connection: Option<&mut Connection>,
    until: Until,
) -> Result<Option<HeaderMap>, TransportError> {
    poll_fn(|cx| {
        // A Rust node takes any number of pings, so a link that dies before the headers come is noticed.
        let traffic = Traffic { announced: duplex.hop().is_rust_node(), ..duplex.traffic() };
        let has_pong = connection.as_mut().is_some_and(|connection| {
            connection.poll(traffic, cx).is_pending() && connection.ping_round_trip().is_some()
        });
        match duplex.poll_headers(cx) {
            Poll::Pending if has_pong && until == Until::Pong => Poll::Ready(Ok(None)),
            headers => headers,
        }
    })
    .await
}

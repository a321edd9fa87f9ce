//! Warnings that our server logs about problems that Go callers cannot see for themselves.

use gorums_core::wire::{Entry, Envelope};
use gorums_core::{CallType, Method, Server};
use prost::Message;
use test_support::Log;
use tracing::Level;

use crate::common::{answering, spawn_tcp};
use crate::go_peer::bad_bytes;
use crate::go_peer::client::GoClient;

/// Returns the number of entries in the metadata.
static COUNT: Method<(), u32> = Method::prost("go.Node.Count", CallType::Rpc);

async fn serve() -> (std::net::SocketAddr, gorums_core::ServerHandle) {
    let service = answering(&COUNT, (), async |_, ctx, ()| Ok(ctx.metadata().len() as u32));
    spawn_tcp(Server::builder().add_service(service)).await
}

async fn count(peer: &mut GoClient, entries: &[(&'static str, &'static str)]) -> u32 {
    let entry = entries.iter().map(|&(key, value)| Entry { key: key.into(), value: value.into() }).collect();
    let request = Envelope { message_seq_no: 1, method: COUNT.name().into(), entry, ..Envelope::default() };
    peer.send(&request.encode_to_vec()).await;
    let reply = peer.receive().await;
    assert_eq!(reply.status, None);
    u32::decode(reply.payload).unwrap()
}

#[tokio::test]
async fn warning_explains_why_stream_is_unreadable() {
    let (log, _guard) = Log::capture(Level::WARN);
    let (address, _handle) = serve().await;

    let [(_, compressed), _, _, (_, malformed), _] = bad_bytes();
    for (headers, bytes, reason) in [
        (&[("grpc-encoding", "gzip")][..], &compressed, "\"gzip\", which the node stream does not support"),
        (&[], &compressed, "compression is not supported"),
        (&[], &malformed, "failed to decode"),
    ] {
        let mut peer = GoClient::open(address, headers).await;
        peer.send_bytes(bytes.clone()).await;
        peer.trailers().await;

        let lines = log.take_lines("refused a connection");
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].contains(reason), "{lines:?}");
        assert!(lines[0].contains("127.0.0.1"), "{lines:?}");
    }
}

#[tokio::test]
async fn dropped_metadata_is_logged_without_its_value() {
    let (log, _guard) = Log::capture(Level::WARN);
    let (address, _handle) = serve().await;
    let mut peer = GoClient::open(address, &[]).await;

    assert_eq!(count(&mut peer, &[("tenant", "a"), ("proof", "b")]).await, 2);
    assert_eq!(log.take_lines(""), [""; 0]);

    for (key, value, logged_key) in [
        ("example.org/tenant", "secret", "example.org/tenant"),
        ("proof", "secret\nlines", "proof"),
        ("ballot", "secret\0", "ballot"),
        ("forged\nline", "secret", "forged\\nline"),
    ] {
        assert_eq!(count(&mut peer, &[("tenant", "a"), (key, value)]).await, 1);
        let lines = log.take_lines("");
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].contains(logged_key), "{lines:?}");
        assert!(!lines[0].contains("secret"), "{lines:?}");
    }
}

#[tokio::test]
async fn metadata_warnings_are_rate_limited_across_connections() {
    let (log, _guard) = Log::capture(Level::WARN);
    let (address, _handle) = serve().await;

    for _ in 0..10 {
        let mut peer = GoClient::open(address, &[]).await;
        for _ in 0..10 {
            assert_eq!(count(&mut peer, &[("a/b", "c")]).await, 0);
        }
    }

    assert_eq!(log.take_lines("omitted metadata").len(), 20);
}

//! Handlers read the metadata under `-bin` keys as the bytes that a Go caller meant.

use gorums_core::wire::{Entry, Envelope};
use gorums_core::{Server, Service};
use prost::Message;

use crate::common::{answering, spawn_tcp, within};
use crate::go_peer::client::GoClient;
use crate::go_peer::server::{Acceptance, GoServer};
use crate::go_peer::storage::READ_RPC;
use crate::go_peer::with_id;
use crate::vectors::{ReadResponse, conversation, found, to_hex};

/// The recorded values, in hex. HTTP does not allow the first, and the second happens to be valid base64.
const VALUES: &str = "00ff0a80 61626364";
const CALLBACK_ID: u64 = 1 << 63 | 1;

/// Returns a service that replies with the binary values that its handler sees.
fn service() -> impl Service {
    answering(&READ_RPC, (), async |_, ctx, _| {
        let values = ctx.metadata().get_all_bin("ballot-bin");
        let values: Vec<_> = values.iter().map(|value| to_hex(&value.to_bytes().unwrap())).collect();
        Ok(found(&values.join(" ")))
    })
}

fn raw_request() -> Vec<u8> {
    conversation(&[24], "node1/3", true)[0].bytes.to_vec()
}

fn base64_request() -> Vec<u8> {
    let entry = ["AP8KgA==", "YWJjZA"].map(|value| Entry { key: "ballot-bin".into(), value: value.into() });
    let recorded = Envelope::from_message(raw_request().into()).unwrap();
    Envelope { entry: entry.into(), ..recorded }.encode_to_vec()
}

fn values_in(reply: Envelope) -> String {
    assert_eq!(reply.status, None);
    ReadResponse::decode(reply.payload).unwrap().value
}

#[tokio::test]
async fn raw_values_from_go_client_reach_the_handler_unchanged() {
    let (address, _handle) = spawn_tcp(Server::builder().add_service(service())).await;
    let mut peer = GoClient::open(address, &[]).await;

    peer.send(&raw_request()).await;
    assert_eq!(values_in(peer.receive().await), VALUES);

    // This request reuses the first one's map, and its values look like that map's encoded ones.
    peer.send(&base64_request()).await;
    assert_eq!(values_in(peer.receive().await), [to_hex(b"AP8KgA=="), to_hex(b"YWJjZA")].join(" "));
}

#[tokio::test]
async fn raw_values_survive_a_proxy_that_changes_the_user_agent() {
    let (address, _handle) = spawn_tcp(Server::builder().add_service(service())).await;

    for user_agent in ["", "proxy/2", "grpc-go/1.86.0 proxy/2"] {
        let mut peer = GoClient::open(address, &[("user-agent", user_agent)]).await;
        peer.send(&raw_request()).await;
        assert_eq!(values_in(peer.receive().await), VALUES, "{user_agent:?}");
    }
}

#[tokio::test]
async fn values_from_other_clients_are_base64() {
    let (address, _handle) = spawn_tcp(Server::builder().add_service(service())).await;

    for header in [
        ("user-agent", "grpc-go/1.79.3"),
        ("user-agent", "grpc-python/1.90.0"),
        ("user-agent", "tonic/0.14.11"),
        ("gorums-features", "cancel"),
    ] {
        let mut peer = GoClient::open(address, &[header]).await;
        peer.send(&base64_request()).await;
        assert_eq!(values_in(peer.receive().await), VALUES, "{header:?}");
    }
}

#[tokio::test]
async fn values_in_callbacks_follow_the_version_of_the_server() {
    for (acceptance, request) in [
        (Acceptance::Header, raw_request()),
        (Acceptance::EmptyMessage, raw_request()),
        (Acceptance::Silent, base64_request()),
    ] {
        let server = GoServer::accepting(acceptance).await;
        let client = server.builder().serve_callbacks(service());
        let (configuration, mut peer) = tokio::join!(within("connected", client.connect()), server.accept());

        peer.send(&with_id(&request, CALLBACK_ID)).await;

        assert_eq!(values_in(peer.receive_after_probe().await), VALUES, "{acceptance:?}");
        drop(configuration.unwrap());
    }
}

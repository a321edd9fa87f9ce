//! Call and connection metadata, based on the Go Gorums tests in `internal/tests/metadata`.

use gorums_core::testing::Cluster;
use gorums_core::{CallType, Configuration, MetadataMap, MetadataValue, Method, Server, Service, Status};

use crate::common::{OnConfiguration, OnNode, Text, answering, text};

const ABOUT: Method<Text, Text> = Method::prost("test.About.Tell", CallType::QuorumCall);

/// Returns a service that replies with the call's metadata, the connection's metadata or the caller's
/// address.
fn about() -> impl Service {
    answering(&ABOUT, (), |_, ctx, request| async move {
        let lookup = |metadata: &MetadataMap, key: &str| {
            let all: Vec<_> = metadata.get_all(key).iter().map(|value| value.to_str().unwrap()).collect();
            let binary = metadata.get_all_bin(key);
            let binary = binary.iter().map(|value| format!("{:?}", &*value.to_bytes().unwrap()));
            if key.ends_with("-bin") { binary.collect() } else { all.join(",") }
        };

        match request.text.split_once(' ') {
            Some(("call", key)) => Ok(text(&lookup(ctx.metadata(), key))),
            Some(("connection", key)) => Ok(text(&lookup(ctx.connection_metadata(), key))),
            _ => ctx.peer_addr().map(|address| text(&address.to_string())).ok_or(Status::not_found("local")),
        }
    })
}

fn metadata() -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("id", "1".parse().unwrap());
    metadata.append("id", "2".parse().unwrap());
    metadata.insert_bin("key-bin", MetadataValue::from_bytes(&[0, 200, 255]));
    metadata.insert_bin("empty-bin", MetadataValue::from_bytes(&[]));
    metadata
}

async fn query(configuration: &Configuration, what: &str) -> String {
    configuration.nodes()[0].rpc(&ABOUT, text(what)).metadata(metadata()).await.unwrap().text
}

async fn cluster() -> Cluster {
    Cluster::over_tcp(1, |_| Server::builder().add_service(about())).await
}

/// Based on `TestMetadata` in Go Gorums.
#[tokio::test]
async fn handler_sees_connection_metadata() {
    let mut cluster = cluster().await;
    let configuration = cluster.configure(|builder| builder.metadata(metadata())).unwrap();

    assert_eq!(query(&configuration, "connection id").await, "1,2");
    assert_eq!(query(&configuration, "connection key-bin").await, "[0, 200, 255]");
    assert_eq!(query(&configuration, "connection empty-bin").await, "[]");

    drop(configuration);
    cluster.finish().await;
}

/// Based on `TestPerMessageMetadata` in Go Gorums.
#[tokio::test]
async fn handler_sees_call_metadata() {
    let mut cluster = cluster().await;
    let local = Configuration::builder().local_node(1, about()).connect_lazy().unwrap();

    for configuration in [cluster.configuration(), local] {
        assert_eq!(query(&configuration, "call id").await, "1,2");
        assert_eq!(query(&configuration, "call key-bin").await, "[0, 200, 255]");
        assert_eq!(query(&configuration, "call empty-bin").await, "[]");
        assert_eq!(query(&configuration, "connection id").await, "");

        let reply = configuration.quorum_call(&ABOUT, text("call key-bin")).metadata(metadata()).all().await;
        assert_eq!(reply.unwrap().text, "[0, 200, 255]");
        assert_eq!(configuration.quorum_call(&ABOUT, text("call id")).all().await.unwrap().text, "");

        // The deadline does not appear in the metadata.
        assert_eq!(query(&configuration, "call grpc-timeout").await, "");
        configuration.close().await;
    }
    cluster.finish().await;
}

/// Based on `TestCanGetPeerInfo` in Go Gorums.
#[tokio::test]
async fn handler_sees_peer_address() {
    let mut cluster = cluster().await;
    let configuration = cluster.configuration();

    let address: std::net::SocketAddr = query(&configuration, "address").await.parse().unwrap();
    assert!(address.ip().is_loopback());
    assert!(address.port() > 0);

    drop(configuration);
    cluster.finish().await;
}

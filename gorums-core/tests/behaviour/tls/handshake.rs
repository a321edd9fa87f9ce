//! Tests which peers the TLS handshake accepts, and how both ends report a rejection.

use gorums_core::ClientTls;
use test_support::Ca;

use crate::common::{ECHO, OnConfiguration, OnNode, Test, Transport, spawn, text};
use crate::tls::fixture::Fixture;

#[tokio::test]
async fn large_messages_work_with_tls_over_tcp() {
    let ca = Ca::new("ca");
    let tls = ca.server(&["127.0.0.1"]);
    let test = Test::new(1);
    let server = gorums_core::Server::builder().add_service(test).tls(tls).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    let handle = server.handle();
    let serving = spawn(server.serve());
    let configuration =
        gorums_core::Configuration::builder().nodes([address]).tls(ca.client()).connect().await.unwrap();

    // The message is larger than a TLS record, an HTTP/2 frame and a flow-control window.
    let large = "x".repeat(3 << 20);
    for _ in 0..4 {
        let reply = configuration.quorum_call(&ECHO, text(&large)).all().await.unwrap();
        assert_eq!(reply.text, large);
    }

    configuration.close().await;
    handle.shutdown().await;
    serving.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn connects_and_reconnects_with_tls_and_mutual_tls() {
    let ca = Ca::new("ca");
    for (server, client) in [
        (ca.server(&["node1"]), ca.client()),
        (ca.server(&["node1", "gorums://node/1"]), ca.client().require_node_id()),
        (ca.server(&["cluster"]), ca.client().server_name("cluster").unwrap()),
        (ca.mutual(&["node1"]), ca.client_named(&["client"])),
        (ca.mutual(&["node1", "gorums://node/7", "gorums://node/1"]), ca.client_named(&[])),
    ] {
        let mut fixture = Fixture::with_tls(server, client.clone()).await;
        let another = fixture.configure(|builder| builder.tls(client));
        another.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap();

        // After a restart, the client reconnects with the same certificates.
        fixture.cluster.restart(1).await;
        another.node(1).unwrap().rpc(&ECHO, text("x")).wait_for_ready(true).await.unwrap();
        assert_eq!(another.node(1).unwrap().stats().connections, 2);
        assert!(fixture.log.take_lines("").is_empty());
        fixture.cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn rejects_server_from_untrusted_ca() {
    let ca = Ca::new("ca");
    let other = Ca::new("other");
    let fixture = Fixture::with_tls(ca.server(&["node1"]), ca.client()).await;
    let reported = "the server's certificate is not from a CA that this client trusts";

    fixture
        .assert_rejects(
            &|builder| builder.tls(other.client()),
            reported,
            "the client does not trust the CA of this server's certificate",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn rejects_client_from_untrusted_ca() {
    let ca = Ca::new("ca");
    let other = Ca::new("other");
    let fixture = Fixture::with_tls(ca.mutual(&["node1"]), ca.client_named(&["client"])).await;
    let client = ca.client_as(&other.issue(&["client"]));

    fixture
        .assert_rejects(
            &|builder| builder.tls(client.clone()),
            "the server does not trust the CA of this client's certificate",
            "the client's certificate is not from a CA that this server trusts",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn rejects_expired_server_certificate() {
    let ca = Ca::new("ca");
    let server = ca.server(&["node1"]);
    let fixture = Fixture::with_tls(server.clone(), ca.client()).await;
    let expired = ca.issue_expired(&["node1"]);
    server.replace_pem(&expired.certificate, &expired.key).unwrap();

    fixture
        .assert_rejects(
            &|builder| builder.tls(ca.client()),
            "the server's certificate is not valid: certificate expired",
            "the client says that this server's certificate has expired",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn rejects_expired_client_certificate() {
    let ca = Ca::new("ca");
    let fixture = Fixture::with_tls(ca.mutual(&["node1"]), ca.client_named(&["client"])).await;
    let client = ca.client_as(&ca.issue_expired(&["client"]));

    fixture
        .assert_rejects(
            &|builder| builder.tls(client.clone()),
            "the server says that this client's certificate has expired",
            "the client's certificate is not valid: certificate expired",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn rejects_certificate_for_another_host() {
    let ca = Ca::new("ca");
    let healthy = ca.client().server_name("elsewhere").unwrap();
    let fixture = Fixture::with_tls(ca.server(&["elsewhere"]), healthy).await;

    fixture
        .assert_rejects(
            &|builder| builder.tls(ca.client()),
            "certificate not valid for name \"node1\"",
            "the client rejected this server's certificate",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn rejects_certificate_for_another_node() {
    let ca = Ca::new("ca");
    let server = ca.server(&["node1"]);
    let fixture = Fixture::with_tls(server.clone(), ca.client()).await;
    let other = ca.issue(&["node1", "gorums://node/2"]);
    server.replace_pem(&other.certificate, &other.key).unwrap();

    fixture
        .assert_rejects(
            &|builder| builder.tls(ca.client()),
            "does not name node 1 as gorums://node/1; it only has: gorums://node/2, node1",
            "the client rejected this server's certificate",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn require_node_id_rejects_certificate_without_node_id() {
    let ca = Ca::new("ca");
    let fixture = Fixture::with_tls(ca.server(&["node1"]), ca.client()).await;

    fixture
        .assert_rejects(
            &|builder| builder.tls(ca.client().require_node_id()),
            "does not name node 1 as gorums://node/1; it only has: node1",
            "the client rejected this server's certificate",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn mutual_tls_rejects_client_without_certificate() {
    let ca = Ca::new("ca");
    let fixture = Fixture::with_tls(ca.mutual(&["node1"]), ca.client_named(&["client"])).await;

    fixture
        .assert_rejects(
            &|builder| builder.tls(ca.client()),
            "the server requires a certificate from this client",
            "the client sent no certificate, but one is required",
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn tls_server_rejects_plaintext_client() {
    let ca = Ca::new("ca");
    let fixture = Fixture::with_tls(ca.server(&["node1"]), ca.client()).await;
    let reported = "the peer speaks TLS and this end does not: set `.tls(..)`";
    fixture.assert_rejects(&|builder| builder, reported, "the client does not use TLS").await;
}

#[tokio::test(start_paused = true)]
async fn plaintext_server_rejects_tls_client() {
    let ca = Ca::new("ca");
    let fixture = Fixture::new(|builder| builder, |builder| builder).await;

    fixture
        .assert_rejects(
            &|builder| builder.tls(ca.client()),
            "the server does not use TLS",
            "the peer speaks TLS and this end does not",
        )
        .await;
}

/// Over TCP, closing the socket too early could discard the reason before the client reads it.
#[tokio::test]
async fn rejection_reason_reaches_client_over_tcp() {
    let ca = Ca::new("ca");
    let other = Ca::new("other");
    let none = ca.client();
    let wrong = ca.client_as(&other.issue(&["client"]));
    let cases: [(Option<ClientTls>, &str); 3] = [
        (Some(none), "the server requires a certificate from this client"),
        (Some(wrong), "the server does not trust the CA of this client's certificate"),
        (None, "the peer speaks TLS"),
    ];

    let tls = ca.mutual(&["127.0.0.1"]);
    let server = crate::common::faulty(Transport::Tcp, 1).await;
    server.0.finish().await;
    let test = Test::new(1);
    let server = gorums_core::Server::builder().add_service(test).tls(tls).bind("127.0.0.1:0").await.unwrap();
    let address = server.local_addr().to_string();
    let handle = server.handle();
    let serving = spawn(server.serve());

    for (client, reported) in cases {
        for _ in 0..20 {
            let mut builder = gorums_core::Configuration::builder().nodes([address.clone()]);
            if let Some(client) = &client {
                builder = builder.tls(client.clone());
            }
            let error = builder.connect().await.unwrap_err();
            assert!(error.to_string().contains(reported), "{error}");
        }
    }

    handle.shutdown().await;
    serving.await.unwrap().unwrap();
}

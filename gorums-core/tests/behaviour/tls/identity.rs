//! A client that claims to be a node must present that node's certificate.

use gorums_core::{
    ClientTls, Code, Configuration, ConfigurationBuilder, Server, ServerBuilder, ServerTls, Service,
};
use test_support::Ca;

use crate::common::{ECHO, OnNode, Text, answering, text, within};
use crate::tls::fixture::Fixture;

/// Configures a client to claim node `id`, as a member of a system does.
pub(crate) fn claims(builder: ConfigurationBuilder, id: u32, tls: &ClientTls) -> ConfigurationBuilder {
    let mut metadata = gorums_core::MetadataMap::new();
    metadata.insert("gorums-node-id", id.into());
    builder.tls(tls.clone()).metadata(metadata)
}

fn member(builder: ServerBuilder, tls: &ServerTls) -> ServerBuilder {
    builder.tls(tls.clone()).membership(1, [1, 2, 3]).unwrap()
}

async fn fixture(server: ServerTls, healthy: ClientTls) -> Fixture {
    Fixture::new(move |builder| member(builder, &server), |builder| claims(builder, 3, &healthy)).await
}

async fn peers(fixture: &Fixture, count: usize) -> Configuration {
    let server = fixture.cluster.server(1).unwrap();
    within("peers", server.wait_for_peers(|peers| peers.len() == count)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_with_matching_certificate_becomes_peer() {
    let ca = Ca::new("ca");
    let three = ca.client_named(&["gorums://node/3"]);
    let mut fixture = fixture(ca.mutual(&["node1"]), three).await;
    let two = ca.client_named(&["gorums://node/9", "gorums://node/2"]);

    let another = fixture.configure(|builder| claims(builder, 2, &two));
    another.wait_connected().await.unwrap();

    let peers = peers(&fixture, 3).await;
    let error = peers.node(2).unwrap().rpc(&ECHO, text("x")).await.unwrap_err();
    assert_eq!(
        error.status().unwrap().code(),
        Code::Unimplemented,
        "the peer should be reachable but have no services"
    );

    drop(peers);
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn rejects_member_with_certificate_of_another_node() {
    let ca = Ca::new("ca");
    let fixture = fixture(ca.mutual(&["node1"]), ca.client_named(&["gorums://node/3"])).await;
    let two = ca.client_named(&["gorums://node/2", "host2"]);
    let reason = "PermissionDenied: the client claims to be node 3, but its certificate does not have the name \
                gorums://node/3, only: gorums://node/2, host2";

    fixture.assert_rejects(&|builder| claims(builder, 3, &two), reason, reason).await;
}

#[tokio::test(start_paused = true)]
async fn rejects_member_whose_certificate_has_no_node_id() {
    let ca = Ca::new("ca");
    let fixture = fixture(ca.mutual(&["node1"]), ca.client_named(&["gorums://node/3"])).await;
    let plain = ca.client_named(&["client"]);
    let reason =
        "claims to be node 2, but its certificate does not have the name gorums://node/2, only: client";

    fixture.assert_rejects(&|builder| claims(builder, 2, &plain), reason, reason).await;
}

/// The real member stays connected when an impostor is rejected.
#[tokio::test(start_paused = true)]
async fn impostor_does_not_replace_peer() {
    let ca = Ca::new("ca");
    let mut fixture = fixture(ca.mutual(&["node1"]), ca.client_named(&["gorums://node/3"])).await;
    let before = peers(&fixture, 2).await;

    let other = ca.client_named(&["gorums://node/2"]);
    let impostor = fixture.configure(|builder| claims(builder, 3, &other));
    for _ in 0..5 {
        fixture.undisturbed(crate::tls::fixture::failure(impostor.node(1).unwrap())).await;
    }

    assert_eq!(fixture.cluster.server(1).unwrap().peers(), before, "the peers should not change");
    let error = before.node(3).unwrap().rpc(&ECHO, text("x")).await.unwrap_err();
    assert_eq!(
        error.status().unwrap().code(),
        Code::Unimplemented,
        "the peer should be reachable but have no services"
    );

    drop((before, impostor));
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn identify_function_maps_certificates_to_node_ids() {
    let ca = Ca::new("ca");
    let server = ca.mutual(&["node1"]).identify(|certificates| {
        let host = certificates.dns_names().next()?;
        host.strip_prefix("host-")?.parse().ok()
    });
    let fixture = fixture(server, ca.client_named(&["host-3"])).await;
    peers(&fixture, 2).await;

    let misnamed = ca.client_named(&["gorums://node/2", "host-3"]);
    let reason = "claims to be node 2, but its certificate does not have the name";
    fixture.assert_rejects(&|builder| claims(builder, 2, &misnamed), reason, reason).await;
}

#[tokio::test(start_paused = true)]
async fn server_without_client_ca_rejects_claimed_member_id() {
    let ca = Ca::new("ca");
    let server = ca.server(&["node1"]);
    let fixture =
        Fixture::new(move |builder| member(builder, &server), |builder| builder.tls(ca.client())).await;
    let reason = "claims to be node 2, but did not present a certificate; give the server a client CA";

    fixture.assert_rejects(&|builder| claims(builder, 2, &ca.client()), reason, reason).await;
}

#[tokio::test(start_paused = true)]
async fn trust_claimed_ids_admits_member_without_certificate() {
    let ca = Ca::new("ca");
    let server = ca.server(&["node1"]);
    let trusting = move |builder| member(builder, &server).trust_claimed_ids();
    let fixture = Fixture::new(trusting, |builder| claims(builder, 3, &ca.client())).await;

    assert!(peers(&fixture, 2).await.contains(3));
    fixture.cluster.finish().await;
}

fn who_am_i() -> impl Service {
    answering(&ECHO, (), |_, ctx, _| async move {
        let text = match ctx.peer_certificates() {
            Some(presented) => format!("{presented} {:?} {}", presented.node_ids(), presented.chain().len()),
            None => "nobody".to_owned(),
        };
        Ok(Text { text, number: 0 })
    })
}

#[tokio::test(start_paused = true)]
async fn handlers_see_caller_certificates() {
    let ca = Ca::new("ca");
    for (server, client, expected) in [
        (
            ca.mutual(&["node1"]),
            ca.client_named(&["c", "gorums://node/8"]),
            "gorums://node/8, c [NodeId(8)] 1",
        ),
        (ca.server(&["node1"]), ca.client_named(&["c"]), "nobody"),
    ] {
        let mut fixture = Fixture::new(
            move |_| Server::builder().add_service(who_am_i()).tls(server.clone()),
            |builder| builder.tls(client.clone()),
        )
        .await;

        let reply = fixture.healthy().rpc(&ECHO, text("")).await.unwrap();
        assert_eq!(reply.text, expected);

        // In a callback, the client's handler sees the server's certificates.
        let offering = fixture.configure(|builder| builder.tls(client).serve_callbacks(who_am_i()));
        offering.wait_connected().await.unwrap();
        let server = fixture.cluster.server(1).unwrap();
        let clients = within("client", server.wait_for_clients(|clients| clients.len() == 1)).await.unwrap();
        let reply = clients.nodes()[0].rpc(&ECHO, text("")).await.unwrap();
        assert_eq!(reply.text, "node1 [] 1");

        drop((clients, offering));
        fixture.cluster.finish().await;
    }
}

//! Tests `MembersOnly` services, which only members of the system may call.

use gorums_core::testing::Network;
use gorums_core::{
    ClientTls, Code, Configuration, MembersOnly, NodeError, Server, ServerBuilder, ServerTls, System,
    SystemError,
};
use test_support::Ca;

use crate::common::{COUNT, ECHO, NOTE, OnConfiguration, OnNode, Test, number, spawn_at, text, within};
use crate::tls::fixture::Fixture;
use crate::tls::identity::claims;

fn assert_denied(error: &NodeError, why: &str) {
    let status = error.status().unwrap();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains(why), "{status}");
}

/// Starts a server whose only service is restricted to members 1 to 3.
async fn fixture(test: &Test, tls: Option<ServerTls>, client: Option<ClientTls>) -> Fixture {
    let test = test.clone();
    let server = move |_| {
        let server =
            Server::builder().add_service(MembersOnly(test.clone())).membership(1, [1, 2, 3]).unwrap();
        tls.iter().cloned().fold(server, ServerBuilder::tls)
    };
    Fixture::new(server, |builder| client.into_iter().fold(builder, gorums_core::ConfigurationBuilder::tls))
        .await
}

#[tokio::test(start_paused = true)]
async fn members_only_requires_certificate_that_names_member() {
    let ca = Ca::new("ca");
    let test = Test::new(1);
    let mut fixture = fixture(&test, Some(ca.mutual(&["node1"])), Some(ca.client_named(&["app"]))).await;
    let why = "is restricted to members of the system, but the caller's certificate does not name a member (gorums://node/<id>), only: ";

    let client = fixture.healthy().clone();
    assert_denied(&client.rpc(&ECHO, text("x")).await.unwrap_err(), &format!("test.Test.Echo {why}app"));

    // Other call types are rejected too.
    client.unicast(&NOTE, number(1)).await.unwrap();
    let nine = fixture.configure(|builder| builder.tls(ca.client_named(&["gorums://node/9"])));
    let update = nine.streaming_call(&COUNT, number(1)).send().next().await.unwrap();
    assert_denied(&update.result.unwrap_err(), &format!("test.Test.Count {why}gorums://node/9"));
    client.rpc(&ECHO, text("behind the note")).await.unwrap_err();
    assert!(test.seen.numbers.lock().unwrap().is_empty(), "no handler should have run");

    let three = ca.client_named(&["gorums://node/3"]);
    for configuration in [
        fixture.configure(|builder| builder.tls(three.clone())),
        fixture.configure(|builder| claims(builder, 3, &three)),
    ] {
        assert_eq!(configuration.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap().number, 1);
    }

    drop((client, nine));
    fixture.cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn members_only_rejects_non_members_without_tls() {
    let test = Test::new(1);
    let mut fixture = fixture(&test, None, None).await;
    assert_denied(
        &fixture.healthy().rpc(&ECHO, text("x")).await.unwrap_err(),
        "the caller has not identified itself as a member",
    );

    let client = fixture.configure(|builder| builder.serve_callbacks(MembersOnly(Test::new(9))));
    assert_denied(
        &client.node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap_err(),
        "has not identified itself as a member",
    );

    let clients =
        within("client", fixture.cluster.server(1).unwrap().wait_for_clients(|clients| clients.len() == 1));
    let back = clients.await.unwrap().nodes()[0].rpc(&ECHO, text("x")).await.unwrap_err();
    assert_denied(&back, "this process is not part of one: make it a `System`");

    drop(client);
    fixture.cluster.finish().await;
}

/// Members can call each other's services by every path: over connections that they dialled, over connections
/// that others dialled, and locally.
#[tokio::test]
async fn members_can_call_each_other_but_strangers_cannot() {
    let ca = Ca::new("ca");
    let mut ids = 1..;
    let options = |builder: gorums_core::SystemBuilder| {
        let issued = ca.issue(&["127.0.0.1", &format!("gorums://node/{}", ids.next().unwrap())]);
        let server = Server::builder().tls(issued.server().client_ca_pem(&ca.pem).unwrap());
        builder.server(server).configuration(Configuration::builder().tls(ca.client_as(&issued)))
    };
    let bound = System::local_cluster_with(3, options).await.unwrap();
    let serve = |bound: gorums_core::BoundSystem| {
        let test = Test::new(bound.id().get().into());
        bound.add_service(MembersOnly(test)).serve()
    };
    let systems: Vec<_> = bound.into_iter().map(serve).collect();

    for system in &systems {
        let peers = within("peers", system.wait_for_peers(|peers| peers.len() == 3)).await.unwrap();
        for members in [system.configuration(), &peers] {
            within("all", members.quorum_call(&ECHO, text("x")).all()).await.unwrap();
        }
    }

    let stranger = Configuration::builder().nodes([systems[0].address()]).tls(ca.client_named(&["app"]));
    let stranger = stranger.connect_lazy().unwrap();
    let error = within("refusal", stranger.node(1).unwrap().rpc(&ECHO, text("x"))).await.unwrap_err();
    assert_denied(&error, "only: app");

    for system in systems {
        within("stop", system.stop()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn dialled_server_acts_as_member_only_if_its_id_is_proved_or_trusted() {
    let ca = Ca::new("ca");
    for (names, trusts, is_member) in [
        (&["node2"][..], false, false),
        (&["node2"], true, true),
        (&["node2", "gorums://node/2"], false, true),
    ] {
        let network = Network::new();
        let dialled = Server::builder().tls(ca.mutual(names)).membership(2, [1, 2]).unwrap();
        let dialled = spawn_at(dialled, &network, "node2:1");

        let server = Server::builder().tls(ca.mutual(&["node1", "gorums://node/1"]));
        let server = if trusts { server.trust_claimed_ids() } else { server };
        let client = Configuration::builder().connector(network.clone());
        let client = client.tls(ca.client_named(&["gorums://node/1"]));
        let member =
            System::builder().own(1).nodes(["node1:1", "node2:1"]).server(server).configuration(client);
        let member = member.with_incoming(network.listen("node1:1")).unwrap();
        let member = member.add_service(MembersOnly(Test::new(1))).serve();

        let connected = member.configuration().wait_connected().await;
        if is_member {
            connected.unwrap();
            dialled.peers().node(1).unwrap().rpc(&ECHO, text("x")).await.unwrap();
        } else {
            let error = member.configuration().node(2).unwrap().rpc(&ECHO, text("x")).await.unwrap_err();
            assert!(format!("{error:#}").contains("members must prove their ids"), "{error:#}");
            assert!(!dialled.peers().contains(1));
        }
    }
}

#[tokio::test]
async fn system_whose_members_cannot_prove_their_ids_does_not_start() {
    let ca = Ca::new("ca");
    let start = async |server: ServerBuilder, client: ClientTls| {
        let builder = System::builder().own(1).nodes(["node1:1", "node2:1"]).listen("127.0.0.1:0");
        builder.server(server).configuration(Configuration::builder().tls(client)).bind().await.map(drop)
    };
    let no_client_ca = || Server::builder().tls(ca.server(&["node1", "gorums://node/1"]));
    let no_id = || Server::builder().tls(ca.mutual(&["node1"]));

    let error = start(no_client_ca(), ca.client()).await.unwrap_err();
    assert!(matches!(error, SystemError::NoClientCa), "{error}");
    let error = start(no_id(), ca.client()).await.unwrap_err();
    assert!(matches!(error, SystemError::NoIdInCertificate { id: 1 }), "{error}");

    // Follow the advice in those errors.
    start(no_client_ca().trust_claimed_ids(), ca.client()).await.unwrap();
    start(no_id().trust_claimed_ids(), ca.client()).await.unwrap();
    start(no_id(), ca.client().identify(|_| None)).await.unwrap();
}

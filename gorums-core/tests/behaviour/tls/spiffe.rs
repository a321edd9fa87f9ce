//! Tests servers whose certificates have a URI but no hostname. The guide's tests run a whole cluster with
//! such certificates.

use gorums_core::testing::Network;
use gorums_core::{ClientTls, Configuration, NodeId, PeerCertificates, Server};
use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};
use test_support::{Ca, Issued};

use crate::common::{ECHO, OnNode, Test, text};

const FIRST: &str = "spiffe://test/node/1";

fn node_id(peer: &PeerCertificates) -> Option<NodeId> {
    peer.uris().next()?.strip_prefix("spiffe://test/node/")?.parse().ok()
}

/// Dials a server as node 1. Expects an error that contains `rejection`, or success if that is `None`.
async fn check(address: &str, server: &Issued, client: &ClientTls, rejection: Option<&str>) {
    let network = Network::new();
    let server = Server::builder().tls(server.server()).add_service(Test::new(1));
    tokio::spawn(server.serve_with_incoming(network.listen(address)));
    let nodes = Configuration::builder().node(1, address).connector(network).tls(client.clone());
    let nodes = nodes.connect_lazy().unwrap();

    let result = nodes.nodes()[0].rpc(&ECHO, text("x")).await.map_err(|error| format!("{error:#}"));
    match (result, rejection) {
        (Ok(_), None) => {}
        (Err(error), Some(reason)) if error.contains(reason) => {}
        (result, _) => panic!("expected {rejection:?}, got {result:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn skipping_the_hostname_check_is_explicit_and_requires_the_node_id() {
    let ca = Ca::new("ca");
    let identifies = ca.client().identify(node_id);
    let skips = ca.client().skip_hostname_check();
    let both = skips.clone().identify(node_id);

    for (client, names, rejection) in [
        (&ca.client(), &[FIRST][..], Some("`skip_hostname_check`")),
        (&identifies, &[FIRST], Some("`skip_hostname_check`")),
        (&identifies, &[FIRST, "node1"], None),
        (&identifies, &["node1"], Some("to no node")),
        (&skips, &["gorums://node/1"], None),
        (&skips, &["gorums://node/2"], Some("does not name node 1")),
        (&skips, &["node1"], Some("does not name node 1")),
        (&skips, &[FIRST], Some("`ClientTls::identify`")),
        (&both, &[FIRST], None),
        (&both, &[FIRST, "elsewhere"], None),
        (&both, &["spiffe://test/node/2"], Some("to node 2")),
        (&both, &["gorums://node/1", "node1"], Some("to no node")),
    ] {
        check("node1:1", &ca.issue(names), client, rejection).await;
    }

    check("-not-a-dns-name:1", &ca.issue(&[FIRST]), &both, None).await;
}

#[tokio::test(start_paused = true)]
async fn chain_and_dates_are_verified_without_hostname_check() {
    let ca = Ca::new("ca");
    let other = Ca::new("other");
    let client = ca.client().identify(node_id).skip_hostname_check();
    let below = |ca: Ca| ca.issue(&[FIRST]).followed_by(&ca);
    let client_only = vec![ExtendedKeyUsagePurpose::ClientAuth];

    for (server, rejection) in [
        (below(ca.intermediate(2999)), None),
        (below(ca.intermediate(2021)), Some("expired")),
        (ca.issue_expired(&[FIRST]), Some("expired")),
        (
            ca.issue_with(&[FIRST], |params| params.not_before = date_time_ymd(2999, 1, 1)),
            Some("not valid yet"),
        ),
        (
            ca.issue_with(&[FIRST], |params| params.extended_key_usages = client_only),
            Some("extended key usage"),
        ),
        (other.issue(&[FIRST]), Some("not from a CA that this client trusts")),
        (Ca::new("ca").issue(&[FIRST]), Some("BadSignature")),
    ] {
        check("node1:1", &server, &client, rejection).await;
    }

    client.replace_ca_pem(&other.pem).unwrap();
    check("node1:1", &other.issue(&[FIRST]), &client, None).await;
    check("node1:1", &other.issue(&["node1"]), &client, Some("to no node")).await;
}

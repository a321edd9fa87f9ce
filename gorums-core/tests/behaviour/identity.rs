//! Server identity: a vote must come from the intended node, and no server can vote twice.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use gorums_core::testing::Network;
use gorums_core::{
    ClusterId, Configuration, ConfigurationBuilder, Connector, NodeErrorKind, NodeId, Server, ServerBuilder,
    ServerHandle,
};
use tokio::time::sleep;

use crate::common::{ECHO, NOTE, OnConfiguration, OnNode, SECOND, Test, spawn_at, text};

const A: ClusterId = ClusterId::from_bytes([0xaa; 16]);
const B: ClusterId = ClusterId::from_bytes([0xbb; 16]);

/// A network in which any name can be pointed at any server.
#[derive(Clone, Default)]
struct Names {
    network: Network,
    aliases: Arc<Mutex<HashMap<&'static str, &'static str>>>,
}

impl Names {
    fn serve(&self, address: &str, number: u64, server: ServerBuilder) -> (Test, ServerHandle) {
        let service = Test::new(number);
        let handle = spawn_at(server.add_service(service.clone()), &self.network, address);
        (service, handle)
    }

    fn point(&self, name: &'static str, at: &'static str) {
        self.aliases.lock().unwrap().insert(name, at);
    }

    fn client(&self) -> ConfigurationBuilder {
        let aliases = self.aliases.clone();
        let network = self.network.from("client");
        let connect = move |name: Arc<str>| {
            network.connect(aliases.lock().unwrap().get(&*name).map_or(name, |at| (*at).into()))
        };
        Configuration::builder().connector(connect).jitter_seed(1)
    }
}

fn member(id: u32) -> ServerBuilder {
    Server::builder().membership(id, [1, 2, 3]).unwrap()
}

fn handled(service: &Test) -> usize {
    service.seen.texts.lock().unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn two_addresses_for_one_server_do_not_form_a_majority() {
    for key in [0, 1] {
        let names = Names::default();
        let (service, _) = names.serve("a", 1, Server::builder());
        names.point("b", "a");
        let nodes = names.client().nodes(["a", "b", "down"]).connect_lazy().unwrap();

        let error = nodes.quorum_call(&ECHO, text("x")).order_key(key).majority().await.unwrap_err();
        assert!(format!("{error:#}").contains("two addresses point to the same server"), "{error:#}");
        nodes.multicast(&NOTE, text("y")).order_key(key).majority().await.unwrap_err();
        sleep(10 * SECOND).await;
        assert_eq!(*service.seen.texts.lock().unwrap(), ["x", "y"]);

        // Once the second address points to a different server, the call can reach a majority.
        names.serve("b", 2, Server::builder());
        names.point("b", "b");
        sleep(10 * SECOND).await;
        nodes.quorum_call(&ECHO, text("z")).order_key(key).majority().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_changes_address_during_a_call_counts_once() {
    for restarts in [false, true] {
        let names = Names::default();
        names.serve("x", 1, member(1));
        names.point("a", "x");
        let nodes = names.client().nodes(["a", "b", "c"]).timeout(30 * SECOND).connect_lazy().unwrap();

        let call = nodes.quorum_call(&ECHO, text("x")).wait_for_ready(true).send();
        sleep(SECOND).await;

        names.point("a", "down");
        names.network.between("client", "x").reset();
        if restarts {
            names.serve("x", 1, member(1));
        }
        names.point("b", "x");

        call.majority().await.unwrap_err();
        nodes.node(2).unwrap().rpc(&ECHO, text("later")).wait_for_ready(true).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_server_handles_no_requests_and_error_names_both_identities() {
    let names = Names::default();
    let (service, _) = names.serve("x", 3, member(3).cluster_id(B));

    for (client, expected) in [
        (names.client().node(2, "x"), "expected node 2,".to_owned()),
        (names.client().node(3, "x").cluster_id(A), format!("expected node 3 of cluster {A}")),
        (names.client().nodes(["x"]).cluster_id(A), format!("expected a node of cluster {A}")),
    ] {
        let nodes = client.connect_lazy().unwrap();
        for key in [0, 1] {
            let error = nodes.nodes()[0].unicast(&NOTE, text("x")).order_key(key).await.err();
            let error =
                error.unwrap_or(nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(key).await.unwrap_err());
            assert!(matches!(error.kind(), NodeErrorKind::Unavailable));
            assert!(!error.is_ambiguous());

            let error = format!("{error:#}");
            assert!(error.contains(&expected), "{error}");
            assert!(error.contains(&format!("to node 3 of cluster {B}")), "{error}");
        }
    }

    assert_eq!(handled(&service), 0);
}

#[tokio::test(start_paused = true)]
async fn positional_ids_and_labels_are_not_checked_against_the_server() {
    let names = Names::default();
    names.serve("x", 3, member(3).cluster_id(B));

    for client in
        [names.client().nodes(["x"]), names.client().node(30, "x"), names.client().node(3, "x").cluster_id(B)]
    {
        let nodes = client.connect().await.unwrap();
        let server = nodes.nodes()[0].with_order_key(1).identity().unwrap();
        assert_eq!(server.node_id(), NodeId::new(3));
        assert_eq!(server.cluster_id(), Some(B));
    }
}

#[tokio::test(start_paused = true)]
async fn client_does_not_adopt_cluster_id_of_first_server_to_reply() {
    let names = Names::default();
    names.serve("b", 9, member(3).cluster_id(B));
    let nodes = names.client().nodes(["a1", "a2", "b"]).timeout(30 * SECOND).connect_lazy().unwrap();

    let call = nodes.quorum_call(&ECHO, text("x")).wait_for_ready(true).send();
    sleep(SECOND).await;
    names.serve("a1", 1, member(1).cluster_id(A));
    names.serve("a2", 2, member(2).cluster_id(A));

    let error = call.majority().await.unwrap_err();
    assert!(format!("{error:#}").contains("mixes two clusters"), "{error:#}");

    sleep(10 * SECOND).await;
    let replies = nodes.quorum_call(&ECHO, text("x")).send().into_map().await;
    assert_eq!(replies.values().flatten().map(|reply| reply.number).collect::<Vec<_>>(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn client_with_cluster_id_rejects_server_without_one() {
    let names = Names::default();
    let (service, server) = names.serve("x", 1, member(1));
    let nodes = names.client().node(1, "x").cluster_id(A).connect_lazy().unwrap();
    let call = |key| nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(key);

    for key in [0, 1] {
        let error = call(key).await.unwrap_err();
        assert!(!error.is_ambiguous());
        assert!(format!("{error:#}").contains("a server without a cluster id"), "{error:#}");
    }
    assert_eq!(handled(&service), 0);

    server.set_cluster_id(A);
    call(0).wait_for_ready(true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn client_with_cluster_id_accepts_server_that_may_learn_one() {
    let names = Names::default();
    let (sender, receiver) = tokio::sync::watch::channel(None);
    names.serve("x", 1, member(1).cluster_id_from(receiver));
    let connect = || names.client().node(1, "x").cluster_id(A).connect();

    connect().await.unwrap();
    drop(sender);
    connect().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn cluster_ids_set_later_apply_to_open_streams() {
    for (server_first, cluster) in [(true, A), (false, A), (true, B), (false, B)] {
        let names = Names::default();
        let (service, server) = names.serve("x", 1, member(1));
        let nodes = names.client().node(1, "x").connect().await.unwrap();

        let call = |key| nodes.nodes()[0].rpc(&ECHO, text("x")).order_key(key);
        call(1).await.unwrap();
        let slow = nodes.nodes()[0].rpc(&ECHO, text("release-sleep:3000")).send();

        for is_server in [server_first, !server_first] {
            sleep(SECOND).await;
            if is_server { server.set_cluster_id(cluster) } else { nodes.set_cluster_id(A) }
        }

        assert!(slow.await.is_ok() || cluster == B);
        assert_eq!([call(0).await.is_ok(), call(1).await.is_ok()], [cluster == A; 2]);
        assert_eq!(handled(&service), if cluster == A { 4 } else { 2 });
    }
}

//! How a group finds and authenticates its peers: address changes, certificates that name nodes, and pinned
//! keys.

use std::collections::BTreeMap;

use gorums::{ClientTls, NodeId, PinnedKeys, PrivateKey, Server, ServerTls};
use openraft::{BasicNode, ChangeMembers, Config};
use test_support::{Ca, node_uri};
use tokio::time::sleep;

use crate::SECOND;
use crate::cluster::{Cluster, Replica, config, member};
use crate::store::Store;

/// Creates a cluster that uses mutual TLS, with certificates that name the nodes.
fn mutual_tls_cluster() -> Cluster {
    let ca = Ca::new("ca");
    let clients = [1, 2, 3].map(|id| ca.client_named(&[&format!("node{id}"), &node_uri(id)]));

    Cluster::with(
        |id, server| server.tls(ca.mutual(&[&format!("node{id}"), &node_uri(id)])),
        move |id, builder| builder.tls(clients[id as usize - 1].clone()),
    )
}

async fn set_address(leader: &Replica, id: u64, node: BasicNode) {
    leader.raft.change_membership(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn replicates_with_certificates_that_name_nodes() {
    let cluster = mutual_tls_cluster();
    let replicas = cluster.group(0, 2, config()).await;
    let index = replicas[1].write("value").await;
    for replica in &replicas {
        replica.applied(index).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_participates_only_while_its_key_is_pinned() {
    let key = |id: u64| PrivateKey::ed25519([id as u8; 32]);
    let pins = |third| [(1_u32, 1), (2, 2), (3, third)].map(|(id, seed)| (id, key(seed).public_key()));
    let keys = PinnedKeys::new(pins(3)).unwrap();
    let client_keys = keys.clone();
    let cluster = Cluster::with(
        |id, server| server.tls(ServerTls::pinned(&key(id), &keys)),
        move |id, builder| builder.tls(ClientTls::pinned(&key(id), &client_keys)),
    );
    let replicas = cluster.group(0, 2, Config { enable_pre_vote: Some(true), ..config() }).await;

    let index = replicas[1].write("pinned").await;
    replicas[2].applied(index).await;

    keys.replace(pins(9)).unwrap();
    let index = replicas[1].write("removed").await;
    replicas[0].applied(index).await;
    sleep(10 * SECOND).await;
    assert_eq!(replicas[2].store.value(), "pinned");

    keys.replace(pins(3)).unwrap();
    replicas[2].applied(index).await;
}

#[tokio::test(start_paused = true)]
async fn wrong_address_in_one_group_does_not_affect_other_groups() {
    let cluster = mutual_tls_cluster();
    let wrong = cluster.replica(0, 1, Store::default()).await;
    let right = cluster.replica(1, 1, Store::default()).await;
    let impostor = Replica::start(cluster.groups(3), 0, 2, config(), Store::default()).await;

    wrong.lead([(1, member(1))]).await;
    wrong.raft.add_learner(2, member(3), false).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(impostor.term(), 0, "the impostor's certificate names node 3");

    let learner = cluster.replica(1, 3, Store::default()).await;
    right.lead([(1, member(1))]).await;
    let added = right.raft.add_learner(3, member(3), false).await.unwrap();
    learner.applied(added.log_id.index).await;
}

#[tokio::test(start_paused = true)]
async fn raft_ids_may_differ_from_server_node_id() {
    let cluster = Cluster::with(|_, server| server.node_id(NodeId::new(77).unwrap()), |_, builder| builder);
    for (group, id) in [(0, 0), (1, 5), (2, u64::MAX), (3, u32::MAX.into())] {
        let leader = cluster.replica(group, 1, Store::default()).await;
        let learner = Replica::start(cluster.groups(2), group, id, config(), Store::default()).await;
        leader.lead([(1, member(1))]).await;
        let added = leader.raft.add_learner(id, member(2), false).await.unwrap();
        learner.applied(added.log_id.index).await;
    }
    assert_eq!(cluster.server(2).stats().connections, 1);
}

#[tokio::test(start_paused = true)]
async fn group_follows_address_change() {
    let cluster = Cluster::new();
    let replicas = cluster.group(0, 1, config()).await;

    cluster.server(2).shutdown().await;
    set_address(&replicas[0], 2, BasicNode::new("typo:1")).await;
    let moved = Server::builder().add_service(cluster.groups(2).service());
    tokio::spawn(moved.serve_with_incoming(cluster.network.listen("moved:1")));
    set_address(&replicas[0], 2, BasicNode::new("moved:1")).await;

    let index = replicas[0].write("moved").await;
    replicas[1].applied(index).await;
    sleep(10 * SECOND).await;
    assert_eq!(replicas[1].term(), 1, "heartbeats must reach the new address too");
}

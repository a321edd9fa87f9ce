//! Workloads with many nodes in one configuration, or many members in one system.

use gorums::testing::Network;
use gorums::{ClusterId, Committee, Configuration, NodeId, System};

use crate::Workload;
use crate::world::{WorkClient, WorkServer, Worker, address, client, listen, serve, server};

pub(crate) const WORKLOADS: &[Workload] = &[
    Workload { name: "nodes", size: 100, run: |number| Box::pin(nodes(number + 1)) },
    Workload {
        name: "nodes in set operations",
        size: 250,
        run: |number| Box::pin(set_operations(number + 1)),
    },
    Workload { name: "members", size: 100, run: |number| Box::pin(members(number + 1)) },
    Workload { name: "successive committees", size: 100, run: |number| Box::pin(committees(number)) },
];

/// Connects to servers that are configured with their node ids and a cluster id, and calls them.
async fn nodes(number: u32) {
    let network = Network::new();
    let cluster = ClusterId::random();
    for id in (1..=number).filter_map(NodeId::new) {
        serve(&network, id.get(), server().node_id(id).cluster_id(cluster));
    }

    let nodes = client(&network, number).connect().await.expect("the servers should be up");
    nodes.echo(7).majority().await.expect("the servers should be up");
    assert!(nodes.stats().nodes.iter().all(|node| node.last_error.is_none()));
}

async fn set_operations(number: u32) {
    let nodes = client(&Network::new(), number).connect_lazy().expect("the addresses should be valid");
    let odd = || (1..=number).step_by(2);
    let some = nodes.select(odd()).expect("the ids should exist");
    let others = nodes.without(odd());
    assert_eq!(nodes.difference(&others), some);
    assert_eq!(some.union(&others).expect("the sets should share a pool"), nodes);
    nodes.close().await;
}

/// Connects the first member to all the others. The others do not connect to each other, because this
/// workload measures how the cost grows at a single node.
async fn members(number: u32) {
    let network = Network::new();
    let mut first = member(&network, 1, 1..=number);
    let mut others = Vec::new();
    for id in 2..=number {
        let other = member(&network, id, [1, id]);
        other.configuration().echo(7).all().await.expect("the members should be up");
        others.push(other);
    }

    first.configuration().echo(7).wait_for_ready(true).all().await.expect("the members should be up");
    assert!(first.peers().len() >= others.len());
    first.set_committee(&committee([1])).expect("the committee should be valid");
}

/// Moves through `number` committees, each of which replaces one member of the previous committee.
async fn committees(number: u32) {
    let mut first = member(&Network::new(), 1, 1..=3);
    for newest in 4..4 + number {
        first.set_committee(&committee([1, newest - 1, newest])).expect("the committee should be valid");
        first.configuration().echo(7).first().await.expect("the local node should reply");
    }
}

fn committee(ids: impl IntoIterator<Item = u32>) -> Committee {
    Committee::without_keys(ids.into_iter().map(|id| (id, address(id))))
        .expect("the members should be distinct")
}

fn member(network: &Network, own: u32, members: impl IntoIterator<Item = u32>) -> System {
    let configuration = Configuration::builder().connector(network.clone());
    let builder = System::builder().own(own).committee(&committee(members)).configuration(configuration);
    builder
        .with_incoming(listen(network, own))
        .expect("the member should start")
        .add_service(WorkServer::new(Worker))
        .serve()
}

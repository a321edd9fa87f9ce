//! Tests for nodes that spell the same address differently, or that are given a wrong address.

use std::sync::Arc;

use ::common::database;
use ::common::testing::Disk as Power;
use gorums::membership::{Members, View};
use gorums::testing::Network;
use gorums::{ClusterId, Configuration, Connector, NodeId, Quorum};
use prost::Message;
use redb::TableDefinition;
use storage::proto::{Founder, Founders, RegistersNodeClient};
use storage::{Disk, Node, Options, Store};
use tokio::time::sleep;

use crate::common::{Cluster, Server, free_addresses, run};
use crate::world::SECOND;

fn list(host: &str) -> [(u32, String); 3] {
    [1, 2, 3].map(|id| (id, format!("{host}:{id}")))
}

/// Returns a configuration that addresses the nodes as `host`. Its connector also resolves `alias` to the
/// same nodes.
fn nodes(network: &Network) -> Configuration {
    let network = network.clone();
    let connector = move |to: Arc<str>| network.connect(to.replace("alias", "host").into());
    Configuration::builder().node_map(list("host")).connector(connector).connect_lazy().unwrap()
}

/// Starts an initial member from a saved view. The view is as release 0.1.1 saved it or, if `cluster` is set,
/// has the cluster id that 0.1.2 added.
fn start(network: &Network, id: u32, host: &str, cluster: Option<ClusterId>, first_disk: u64) -> Node {
    let (power, own) = (Power::new(), NodeId::new(id).unwrap());
    drop(Disk::on(power.backend(), own).unwrap());

    let founder = |(id, address)| Founder { id, address, disk: first_disk + u64::from(id) };
    let founders = Founders { nodes: list(host).map(founder).into() };
    let view = cluster.into_iter().fold(View::first(list(host)), View::with_cluster_id);
    let state = [&[0x0a], &view.encode_length_delimited_to_vec()[..], b"\x12\x00\x1a\x02\x0a\x00"].concat();

    let database = database::on(power.backend()).unwrap();
    let write = database.begin_write().unwrap();
    for (name, message) in [("founders", founders.encode_to_vec()), ("membership", state.encode_to_vec())] {
        let mut messages = write.open_table(TableDefinition::<&[u8], &[u8]>::new("messages")).unwrap();
        messages.insert(name.as_bytes(), &*message).unwrap();
    }
    write.open_table(TableDefinition::<&str, u64>::new("numbers")).unwrap().insert("ready", 1).unwrap();
    write.commit().unwrap();
    drop(database);

    let (disk, founders) = (Disk::on(power.backend(), own).unwrap(), View::first(list("host")));
    let (node, services) = Node::start(own, disk, nodes(network), &founders, Options::default()).unwrap();
    let server = gorums::Server::builder().add_service(services);
    tokio::spawn(server.serve_with_incoming(network.listen(format!("host:{id}"))));
    node
}

#[tokio::test(start_paused = true)]
async fn founders_of_523aeab_with_another_spelling_stay_one_store() {
    for (odd, split) in [(1, None), (3, None), (3, Some(ClusterId::random()))] {
        let network = Network::new();
        let started = [1, 2, 3].map(|id| {
            if id == odd {
                start(&network, id, "alias", None, 10)
            } else {
                start(&network, id, "host", split, 10)
            }
        });
        sleep(5 * SECOND).await;

        let ids = started.each_ref().map(|node| node.members().view().cluster_id());
        assert!(ids[0].is_some() && ids == [split.or(ids[0]); 3], "{ids:?}");

        let store =
            Store::new(Members::new(nodes(&network))).read_quorum(Quorum::All).write_quorum(Quorum::All);
        store.put("k", "v").await.unwrap();
        assert_eq!(store.get("k").await.unwrap().unwrap(), "v");
    }
}

#[tokio::test(start_paused = true)]
async fn a_founder_tells_clients_the_id_as_soon_as_it_has_taken_it() {
    let (network, id) = (Network::new(), Some(ClusterId::random()));
    let odd = start(&network, 3, "alias", None, 10);
    sleep(SECOND).await;

    let _others = [1, 2].map(|node| start(&network, node, "host", id, 10));
    while odd.members().view().cluster_id().is_none() {
        sleep(SECOND / 100).await;
    }

    let fresh = nodes(&network);
    let odd = fresh.node(3).unwrap();
    odd.founding(()).await.unwrap();
    assert_eq!(odd.identity().unwrap().cluster_id(), id);
}

#[tokio::test(start_paused = true)]
async fn a_founder_of_another_store_does_not_take_the_id() {
    let network = Network::new();
    let ours = [1, 2].map(|id| start(&network, id, "host", None, 10));
    let stranger = start(&network, 3, "alias", None, 20);
    sleep(5 * SECOND).await;

    assert!(
        ours[0].members().view().cluster_id().is_some() && stranger.members().view().cluster_id().is_none()
    );
}

#[test]
fn a_wildcard_address_is_warned_of_and_can_be_corrected() {
    let (data, right) = (Cluster::new("wildcard").data.display().to_string(), free_addresses(1).remove(0));
    let wildcard = format!("0.0.0.0:{}", right.rsplit_once(':').unwrap().1);
    let start =
        |nodes: &str| Server::start(&["--id", "1", "--data", &data, "--nodes", nodes, "--listen", &right]);

    start(&wildcard).process.wait_for_log("other machines cannot dial node 1");

    let _corrected = start(&right);
    let status = run(&["--nodes", &right, "status"]);
    assert!(status.out.starts_with(&format!("1\t{right}\tready")), "{status:?}");
}

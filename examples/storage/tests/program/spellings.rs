//! Tests for nodes that spell the same address differently, or that are given a wrong address.

use std::sync::Arc;

use ::common::database;
use ::common::testing::{Disk as TestDisk, founding};
use gorums::membership::{Members, View};
use gorums::testing::Network;
use gorums::{ClusterId, Configuration, Connector, NodeId, Quorum};
use prost::Message;
use redb::TableDefinition;
use storage::proto::{Founder, Founders, RegistersNodeClient};
use storage::{Disk, Node, Options, Store};
use tokio::time::sleep;

use crate::common::{Cluster, Server, free_addresses, program, run};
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

/// Starts an initial member from a saved view. The view is in the format of release 0.1.1 or, if `cluster` is
/// set, also contains the cluster id that 0.1.2 introduced.
fn start(network: &Network, id: u32, host: &str, cluster: Option<ClusterId>, first_disk: u64) -> Node {
    let test_disk = TestDisk::new();
    let own = NodeId::new(id).unwrap();
    drop(Disk::on(test_disk.backend(), own).unwrap());

    let founder = |(id, address)| Founder { id, address, disk: first_disk + u64::from(id) };
    let founders = Founders { nodes: list(host).map(founder).into() };
    let view = cluster.into_iter().fold(View::first(list(host)), View::with_cluster_id);
    let state = [&[0x0a], &view.encode_length_delimited_to_vec()[..], b"\x12\x00\x1a\x02\x0a\x00"].concat();

    let database = database::on(test_disk.backend()).unwrap();
    let write = database.begin_write().unwrap();
    for (name, message) in [("founders", founders.encode_to_vec()), ("membership", state.encode_to_vec())] {
        let mut messages = write.open_table(TableDefinition::<&[u8], &[u8]>::new("messages")).unwrap();
        messages.insert(name.as_bytes(), &*message).unwrap();
    }
    write.open_table(TableDefinition::<&str, u64>::new("numbers")).unwrap().insert("ready", 1).unwrap();
    write.commit().unwrap();
    drop(database);

    let disk = Disk::on(test_disk.backend(), own).unwrap();
    let founders = View::first(list("host"));
    let (node, services) = Node::start(own, disk, nodes(network), &founders, Options::default()).unwrap();
    let server = gorums::Server::builder().add_service(services);
    tokio::spawn(server.serve_with_incoming(network.listen(format!("host:{id}"))));
    node
}

#[tokio::test(start_paused = true)]
async fn members_upgraded_from_523aeab_agree_on_cluster_id_despite_address_aliases() {
    for (aliased, existing_id) in [(1, None), (3, None), (3, Some(ClusterId::random()))] {
        let network = Network::new();
        let started = [1, 2, 3].map(|id| {
            if id == aliased {
                start(&network, id, "alias", None, 10)
            } else {
                start(&network, id, "host", existing_id, 10)
            }
        });
        sleep(5 * SECOND).await;

        let ids = started.each_ref().map(|node| node.members().view().cluster_id());
        assert!(ids[0].is_some(), "{ids:?}");
        assert_eq!(ids, [existing_id.or(ids[0]); 3]);

        let store =
            Store::new(Members::new(nodes(&network))).read_quorum(Quorum::All).write_quorum(Quorum::All);
        store.put("k", "v").await.unwrap();
        assert_eq!(store.get("k").await.unwrap().unwrap(), "v");
    }
}

#[tokio::test(start_paused = true)]
async fn initial_member_reports_cluster_id_as_soon_as_it_adopts_it() {
    let network = Network::new();
    let id = Some(ClusterId::random());
    let aliased = start(&network, 3, "alias", None, 10);
    sleep(SECOND).await;

    let _others = [1, 2].map(|node| start(&network, node, "host", id, 10));
    while aliased.members().view().cluster_id().is_none() {
        sleep(SECOND / 100).await;
    }

    let fresh = nodes(&network);
    let node = fresh.node(3).unwrap();
    node.founding(()).await.unwrap();
    assert_eq!(node.identity().unwrap().cluster_id(), id);
}

#[tokio::test(start_paused = true)]
async fn initial_member_of_another_store_does_not_adopt_cluster_id() {
    let network = Network::new();
    let ours = [1, 2].map(|id| start(&network, id, "host", None, 10));
    let stranger = start(&network, 3, "alias", None, 20);
    sleep(5 * SECOND).await;

    assert!(ours[0].members().view().cluster_id().is_some());
    assert!(stranger.members().view().cluster_id().is_none());
}

#[test]
fn wildcard_address_causes_warning_and_can_be_corrected() {
    let data = Cluster::new("wildcard").data.display().to_string();
    let right = free_addresses(1).remove(0);
    let wildcard = format!("0.0.0.0:{}", right.rsplit_once(':').unwrap().1);
    let start =
        |nodes: &str| Server::start(&["--id", "1", "--data", &data, "--nodes", nodes, "--listen", &right]);

    founding::init(program(), &data);
    start(&wildcard).process.wait_for_log("other machines cannot dial node 1");

    let _corrected = start(&right);
    let status = run(&["--nodes", &right, "status"]);
    assert!(status.out.starts_with(&format!("1\t{right}\tready")), "{status:?}");
}

//! Tests two clusters on one network whose addresses get mixed up.

use std::collections::BTreeMap;

use gorums::testing::Traffic;
use gorums::{ClusterId, Configuration, ConfigurationBuilder, Server};
use raft::proto::GetRequest;
use raft::testing::{Disk, Links};
use raft::{Client, Consistency, NoApplication, Node, Options, Storage};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::common::{SECOND, spawn};

/// The hosts on which nodes 1, 2 and 3 of a cluster run.
type Hosts = [u32; 3];
const A: Hosts = [1, 2, 3];
const B: Hosts = [4, 5, 6];

struct World {
    links: Links,
    disks: BTreeMap<(Hosts, u32), [Disk; 2]>,
    running: BTreeMap<u32, (Node, JoinHandle<()>)>,
}

fn node_list(hosts: &[u32]) -> BTreeMap<u32, String> {
    (1..).zip(hosts.iter().copied().map(Links::address)).collect()
}

impl World {
    /// Bootstraps the clusters. In each one, sets key `k` to the number of its first host.
    async fn with(clusters: &[Hosts]) -> Self {
        let mut world = Self { links: Links::new(6), disks: BTreeMap::new(), running: BTreeMap::new() };
        for &cluster in clusters {
            for (id, host) in (1..).zip(cluster) {
                world.init_and_start(cluster, id, host).await;
            }
            assert_eq!(world.client(&cluster).put("k", cluster[0].to_string()).await.unwrap().revision, 1);
        }

        sleep(5 * SECOND).await;
        world
    }

    /// Starts a node for the first time.
    async fn init_and_start(&mut self, cluster: Hosts, id: u32, host: u32) {
        let [log, state] = self.disks.entry((cluster, id)).or_default();
        Storage::on(log.backend(), state.backend()).unwrap().init(&NoApplication).unwrap();
        self.start(cluster, id, host).await;
    }

    async fn start(&mut self, cluster: Hosts, id: u32, host: u32) {
        let [log, state] = self.disks.entry((cluster, id)).or_default();
        let storage = Storage::on(log.backend(), state.backend()).unwrap();

        let mut options = Options::new(id, Links::address(host));
        options.seed = id.into();
        let from = self.links.from(host);
        let connect = move |builder: ConfigurationBuilder| builder.connector(from.clone()).jitter_seed(1);
        let node = Node::start(options, storage, connect, NoApplication).await.unwrap();
        node.initialize(node_list(&cluster)).await.unwrap();

        let bound = node.add_services(Server::builder(), false).with_incoming(self.links.listen(host));
        self.running.insert(host, (node, spawn(async { bound.serve().await.unwrap() })));
    }

    async fn kill(&mut self, cluster: Hosts, host: u32) {
        let (node, serving) = self.running.remove(&host).unwrap();
        self.disks[&(cluster, node.id())].iter().for_each(Disk::lose_power);
        serving.abort();
        serving.await.unwrap_err();
        node.shutdown().await;
    }

    fn node(&self, host: u32) -> &Node {
        &self.running[&host].0
    }

    fn id(&self, host: u32) -> ClusterId {
        self.node(host).cluster_id().unwrap()
    }

    fn client(&self, hosts: &[u32]) -> Client {
        self.client_with(hosts, Configuration::builder())
    }

    fn client_with(&self, hosts: &[u32], connections: ConfigurationBuilder) -> Client {
        let connections = connections.connector(self.links.from(0));
        Client::builder()
            .nodes(node_list(hosts))
            .connections(connections)
            .timeout(20 * SECOND)
            .build()
            .unwrap()
    }

    /// Returns whether the node on `host` has a value for `key`.
    async fn has(&self, host: u32, key: &'static str) -> bool {
        let request = GetRequest { key: key.into(), consistency: Consistency::Stale.into(), routing: 0 };
        self.node(host).get(request, None).await.unwrap().value.is_some()
    }
}

/// Checks the value of `k` on every node that the client uses. Stale reads go to each node in turn.
async fn assert_reads(client: &Client, value: &str) {
    for _ in 0..6 {
        assert_eq!(client.get("k", Consistency::Stale).await.unwrap().value.unwrap(), value);
    }
}

#[tokio::test(start_paused = true)]
async fn majority_assigns_unique_cluster_id_that_survives_restarts() {
    let mut world = World::with(&[B]).await;
    let other = world.id(4);
    for host in B {
        world.kill(B, host).await;
    }

    for id in A {
        world.init_and_start(A, id, id).await;
        sleep(10 * SECOND).await;
        assert_eq!(world.node(id).cluster_id().is_some(), id > 1);
    }

    let id = world.id(1);
    assert_ne!(id, other, "the ids must differ even with the same seeds");
    assert_eq!(world.client(&A).put("k", "v").await.unwrap().revision, 1);

    for host in A {
        world.kill(A, host).await;
    }
    for host in A {
        world.start(A, host, host).await;
        assert_eq!(world.id(host), id, "the id must be known before a leader is elected");
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_node_at_reused_address_gets_no_writes_and_does_not_count_for_quorum() {
    // The address is reused by node 3 of another cluster, or by node 2 of the same cluster.
    for (cluster, id, host) in [(B, 3, 6), (A, 2, 2)] {
        let mut world = World::with(&[A, B]).await;
        let client = world.client(&A);
        client.transfer(1).await.unwrap();
        sleep(5 * SECOND).await;
        let own_id = world.id(host);

        for (cluster, host) in [(A, 2), (A, 3), (B, 4), (B, 5), (B, 6)] {
            world.kill(cluster, host).await;
        }
        world.start(cluster, id, 3).await;
        // Keep node 2 from being legitimately elected with node 1's vote.
        if cluster == A {
            world.links.link(3, 1).unwrap().set_both(Traffic::Hold);
        }

        client.put("lost", "v").await.unwrap_err();
        assert!(!world.node(1).is_confirmed());
        assert!(!world.has(3, "lost").await);
        assert_eq!(world.id(3), own_id);
        assert_reads(&client, "1").await;

        let error = format!("{:#}", client.status(3).await.unwrap_err());
        for name in [own_id.to_string(), world.id(1).to_string(), format!("node {id}"), "node 3".to_owned()] {
            assert!(error.contains(&name), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_cluster_does_not_disturb_node_of_another_cluster() {
    let mut world = World::with(&[A]).await;
    let wrong = [4, 5, 3];

    // Kill the other nodes of cluster A, so that node 3 has no leader and is free to vote.
    world.kill(A, 1).await;
    world.kill(A, 2).await;
    sleep(10 * SECOND).await;
    let before = world.node(3).status();

    world.init_and_start(wrong, 1, 4).await;
    sleep(10 * SECOND).await;
    assert!(!world.node(4).status().peers.iter().any(|peer| peer.reachable));

    world.init_and_start(wrong, 2, 5).await;
    world.client(&[4, 5]).put("foreign", "v").await.unwrap();
    sleep(10 * SECOND).await;

    let after = world.node(3).status();
    assert_eq!(after.term, before.term);
    assert_eq!(after.last_index, before.last_index);
    assert_ne!(world.id(4), world.id(3));
}

#[tokio::test(start_paused = true)]
async fn cluster_does_not_take_over_new_node_of_another_cluster() {
    let mut world = World::with(&[]).await;
    let other = [4, 5, 3];
    world.init_and_start(A, 1, 1).await;
    world.init_and_start(A, 2, 2).await;
    world.client(&A).put("k", "1").await.unwrap();

    world.init_and_start(other, 3, 3).await;
    sleep(20 * SECOND).await;
    assert_eq!(world.node(3).cluster_id(), None);
    assert_eq!(world.node(3).status().last_index, 0);

    world.init_and_start(other, 1, 4).await;
    world.client(&other).put("own", "v").await.unwrap();
    sleep(5 * SECOND).await;
    assert!(world.has(3, "own").await);
    assert!(!world.has(3, "k").await);
    assert_eq!(world.id(3), world.id(4));
}

#[tokio::test(start_paused = true)]
async fn client_rejects_node_list_that_mixes_clusters() {
    let world = World::with(&[A, B]).await;
    for hosts in [&[1, 2, 6][..], &[4, 2, 3], &[1, 5]] {
        let client = world.client(hosts);

        for error in [
            client.put("k", "mixed").await.unwrap_err(),
            client.get("k", Consistency::Stale).await.unwrap_err(),
            client.watch("").await.unwrap_err(),
            client.remove(1).await.unwrap_err(),
        ] {
            assert!(
                [1, 4].iter().all(|host| error.to_string().contains(&world.id(*host).to_string())),
                "{error}"
            );
            assert!(!error.is_ambiguous());
        }

        for host in [1, 4] {
            let pinned = world.client_with(hosts, Configuration::builder().cluster_id(world.id(host)));
            assert_reads(&pinned, &host.to_string()).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_accepts_cluster_id_of_only_reachable_node_if_members_match_list() {
    let mut world = World::with(&[A, B]).await;
    world.kill(A, 1).await;
    world.links.link(0, 2).unwrap().set_both(Traffic::Hold);

    let error = world.client(&[1, 2, 6]).put("k", "mixed").await.unwrap_err();
    assert!(error.to_string().contains("may belong to different clusters"), "{error}");

    assert_eq!(world.client(&A).cluster_id().await.unwrap(), Some(world.id(3)));
    assert_reads(&world.client(&B), "4").await;
}

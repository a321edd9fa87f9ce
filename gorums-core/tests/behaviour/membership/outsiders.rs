//! A node serves the application only while it has a view that includes it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::StreamExt;
use gorums_core::membership::{Change, Member, Members, Memory, Storage, View};
use gorums_core::testing::{Network, Traffic};
use gorums_core::{Code, Configuration, Connector, Next, Server, ServerCall, ServerHandle, Status};
use tokio::time::sleep;

use super::systems::{Host, PUBLIC_FEED, connect, dialler, stateless_hosts};
use super::world::{address, caller, create_or_open, initial_view};
use crate::common::{ECHO, MS, NOTE, OnConfiguration, OnNode, SECOND, Test, spawn_at, text};

const MINUTE: Duration = Duration::from_secs(60);

/// Plain servers, whose members dial each other lazily.
#[derive(Default)]
struct Cluster {
    network: Network,
    disks: BTreeMap<u32, Memory>,
    running: BTreeMap<u32, Running>,
    /// How many requests for the view all nodes have received.
    inquiries: Arc<AtomicUsize>,
    /// How many connections all nodes have tried to open.
    dials: Arc<AtomicUsize>,
}

struct Running {
    members: Members,
    server: ServerHandle,
}

impl Cluster {
    /// Creates a cluster of nodes 1 to `size`, and waits until it has an id.
    async fn create(size: u32) -> Self {
        let mut cluster = Self::default();
        let first = View::first((1..=size).map(|id| (id, address(id))));
        for id in 1..=size {
            cluster.start_at(id, id, &[1, 2, 3], Some(first.clone()));
        }

        caller(&cluster.network, [1, 2, 3]).refresh().await.unwrap();
        sleep(SECOND).await;
        cluster
    }

    fn open(&mut self, id: u32) {
        self.start_at(id, id, &[1, 2, 3], None);
    }

    /// Starts node `id` at the address of node `place`.
    fn start_at(&mut self, id: u32, place: u32, seeds: &[u32], first: Option<View>) {
        let network = self.network.from(&address(place));
        let dials = self.dials.clone();
        let connector = move |to: Arc<str>| {
            dials.fetch_add(1, SeqCst);
            network.connect(to)
        };
        let seeds = Configuration::builder().node_map(seeds.iter().map(|id| (*id, address(*id))));
        let members = Members::new(seeds.connector(connector).jitter_seed(id.into()).connect_lazy().unwrap());

        let inquiries = self.inquiries.clone();
        let server = Server::builder().interceptor(move |call: ServerCall, next: Next| {
            inquiries.fetch_add(usize::from(call.method() == "gorums.Membership.View"), SeqCst);
            next.run(call)
        });

        let disk = self.disks.entry(id).or_default().clone();
        let member = create_or_open(id, members.clone(), disk, first).stateless();
        let server = server.add_service(Test::new(id.into())).add_service(member);
        self.running
            .insert(id, Running { members, server: spawn_at(server, &self.network, &address(place)) });
    }

    async fn stop(&mut self, id: u32) {
        let Running { members, server } = self.running.remove(&id).unwrap();
        server.abort().await;
        members.configuration().close().await;
    }

    /// Asks node `coordinator` for a change.
    async fn change(&self, coordinator: u32, change: Change) {
        self.running[&coordinator].members.change(change, MINUTE).await.unwrap();
    }

    fn set_links(&self, id: u32, peers: impl IntoIterator<Item = u32>, traffic: Traffic) {
        for peer in peers {
            self.network.between(&address(id), &address(peer)).set_both(traffic);
        }
    }

    /// Returns whether a node handles a call that carries no view.
    async fn serves(&self, id: u32) -> bool {
        let nodes = connect(dialler(&self.network, "client"), [id]);
        let Err(error) = nodes.nodes()[0].rpc(&ECHO, text("read")).await else { return true };

        assert!(error.to_string().contains("is not a member"), "{error}");
        false
    }
}

#[tokio::test(start_paused = true)]
async fn create_fails_on_used_storage_and_leaves_it_intact() {
    let members = || caller(&Network::new(), [1, 2, 3]);
    let mut disk = Memory::default();
    Member::create(1, members(), disk.clone(), initial_view()).unwrap();
    let saved = disk.load().unwrap();

    for first in [initial_view(), View::first([(1, address(1))]), View::default()] {
        let error = Member::create(1, members(), disk.clone(), first).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        assert!(error.to_string().contains("`Member::open`"), "{error}");
    }

    assert_eq!(disk.load().unwrap(), saved);
    let reopened = members();
    Member::open(1, reopened.clone(), disk).unwrap();
    assert_eq!(reopened.view(), initial_view());
}

#[tokio::test(start_paused = true)]
async fn node_rejects_all_calls_until_it_joins() {
    let network = Network::new();
    let hosts: Vec<_> = (1..=4).map(|id| Host::start(&network, id, Member::stateless)).collect();
    let remote = connect(dialler(&network, "client"), [4]);

    // The second configuration makes in-process calls.
    for nodes in [&remote, &hosts[3].system.configuration().without([1, 2, 3])] {
        let error = nodes.nodes()[0].rpc(&ECHO, text("rejected")).await.unwrap_err();
        assert_eq!(error.status().map(Status::code), Some(Code::Unavailable), "{error}");
        assert!(!error.is_ambiguous(), "{error}");

        nodes.multicast(&NOTE, text("rejected")).await.unwrap();
        nodes.quorum_call(&ECHO, text("rejected")).all().await.unwrap_err();
        let mut feed = nodes.streaming_call(&PUBLIC_FEED, ()).send();
        StreamExt::next(&mut feed).await.unwrap().result.unwrap_err();
    }
    assert_eq!(hosts[3].times_handled("rejected"), 0);

    hosts[0].members.change(Change::join(4, address(4)), SECOND).await.unwrap();
    remote.quorum_call(&ECHO, text("handled")).all().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn member_that_lost_its_storage_stays_out_of_service() {
    let mut cluster = Cluster::create(3).await;
    cluster.stop(1).await;
    cluster.disks.remove(&1);
    cluster.open(1);

    // The node's own handle now has a view that lists it, but its data is gone.
    cluster.running[&1].members.refresh().await.unwrap();
    sleep(MINUTE).await;
    assert!(!cluster.serves(1).await);

    let nodes = connect(dialler(&cluster.network, "client"), [1, 2]);
    let reply = nodes.nodes()[0].rpc(&ECHO, text("read")).failover(&nodes).await.unwrap();
    assert_eq!(reply.number, 2);
}

#[tokio::test(start_paused = true)]
async fn node_removed_while_down_finds_out_as_it_starts() {
    let mut cluster = Cluster::create(3).await;
    cluster.stop(1).await;
    cluster.change(2, Change::leave(1)).await;
    sleep(MINUTE).await;

    cluster.open(1);
    sleep(10 * MS).await;
    assert!(!cluster.serves(1).await);

    // The node has saved the view, so it does not need the members again.
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    cluster.open(1);
    assert!(!cluster.serves(1).await);
}

#[tokio::test(start_paused = true)]
async fn node_removed_during_a_partition_finds_out_from_any_one_member() {
    for (size, outage) in [(3, SECOND), (3, 2 * MINUTE), (6, 10 * SECOND)] {
        for reachable in 2..=size {
            let cluster = Cluster::create(size).await;
            cluster.set_links(1, 2..=size, Traffic::Drop);
            cluster.change(2, Change::leave(1)).await;
            sleep(outage).await;
            assert!(cluster.serves(1).await);

            cluster.set_links(1, [reachable], Traffic::Forward);
            sleep(15 * SECOND).await;
            assert!(!cluster.serves(1).await, "{size} nodes, {outage:?}, node {reachable} is reachable");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removed_node_finds_out_over_a_slow_link() {
    let mut cluster = Cluster::create(3).await;
    cluster.stop(1).await;
    cluster.change(2, Change::leave(1)).await;
    sleep(MINUTE).await;

    cluster.set_links(1, [2, 3], Traffic::Delay(800 * MS));
    cluster.open(1);
    sleep(15 * SECOND).await;

    assert!(!cluster.serves(1).await);
}

#[tokio::test(start_paused = true)]
async fn removed_node_finds_out_after_all_its_peers_were_replaced() {
    // Node 1 finds node 5 either at the address of node 2, or among its seeds.
    for (place, seeds) in [(2, [1, 2, 3]), (5, [4, 5, 6])] {
        let mut cluster = Cluster::create(3).await;
        for (old, new, place, coordinator) in [(1, 4, 4, 2), (2, 5, place, 4), (3, 6, 6, 4)] {
            cluster.stop(old).await;
            cluster.start_at(new, place, &[3], None);
            cluster.change(coordinator, Change::replace(old, new, address(place))).await;
        }
        sleep(MINUTE).await;

        cluster.start_at(1, 1, &seeds, None);
        sleep(SECOND).await;

        assert!(!cluster.serves(1).await, "node 5 is at place {place}");
    }
}

#[tokio::test(start_paused = true)]
async fn member_ignores_the_view_of_another_cluster_at_its_peers_addresses() {
    let mut cluster = Cluster::create(3).await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    let disk = cluster.disks.remove(&1).unwrap();

    let mut other = Cluster::create(3).await;
    other.change(2, Change::leave(1)).await;
    other.stop(1).await;
    other.disks.insert(1, disk);
    other.open(1);
    sleep(MINUTE).await;

    assert!(other.serves(1).await);
    assert_eq!(other.running[&1].members.view().epoch(), 1);
}

#[tokio::test(start_paused = true)]
async fn cluster_that_restarts_node_by_node_serves_immediately() {
    let mut cluster = Cluster::create(3).await;
    for id in 1..=3 {
        cluster.stop(id).await;
    }

    cluster.open(1);
    assert!(cluster.serves(1).await);
    sleep(MINUTE + 100 * MS).await;
    assert!(cluster.serves(1).await);

    // Node 1 has been looking for its peers, which must not make its first call to them fail fast.
    cluster.open(2);
    let members = &cluster.running[&1].members;
    members.call(|nodes| nodes.quorum_call(&ECHO, text("first"))).majority().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn polls_cost_the_same_in_a_large_cluster_and_stop_on_a_removed_node() {
    let cluster = Cluster::create(7).await;
    cluster.change(2, Change::leave(1)).await;
    sleep(5 * SECOND + 100 * MS).await;

    cluster.inquiries.store(0, SeqCst);
    cluster.dials.store(0, SeqCst);
    sleep(10 * SECOND).await;

    // Each of the 6 members asks 3 peers every 2 s.
    assert_eq!(cluster.inquiries.load(SeqCst), 6 * 3 * 5);
    assert_eq!(cluster.dials.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn permanently_dead_peers_cost_about_one_dial_per_second_each() {
    for restarts in [false, true] {
        let mut cluster = Cluster::create(3).await;
        cluster.stop(2).await;
        cluster.stop(3).await;
        if restarts {
            cluster.stop(1).await;
            cluster.open(1);
        }
        sleep(2 * MINUTE).await;

        cluster.dials.store(0, SeqCst);
        sleep(MINUTE).await;

        let dials = cluster.dials.load(SeqCst);
        assert!(dials <= 2 * 62, "{dials} dials; restarts: {restarts}");
        assert!(cluster.serves(1).await);
    }
}

#[tokio::test(start_paused = true)]
async fn polls_affect_neither_the_latency_nor_the_last_error_of_a_peer() {
    let hosts = stateless_hosts(&Network::new(), 3);
    let peer = hosts[0].system.configuration().node(2).unwrap();

    // Polls wait behind this request for longer than their patience.
    peer.rpc(&ECHO, text("sleep:20000")).timeout(MINUTE).await.unwrap();
    sleep(MINUTE).await;

    assert_eq!(peer.latency(), Some(20 * SECOND));
    assert!(peer.last_error().is_none(), "{:?}", peer.last_error());
}

#[tokio::test(start_paused = true)]
async fn member_that_is_still_catching_up_stops_without_an_error() {
    let network = Network::new();
    let mut hosts = stateless_hosts(&network, 4);
    let client = Members::new(connect(dialler(&network, "client"), [2, 3]));
    client.refresh().await.unwrap();
    sleep(3 * SECOND).await;

    for peer in 2..=4 {
        network.between(&address(1), &address(peer)).set_both(Traffic::Hold);
    }
    hosts[1].members.change(Change::join(4, address(4)), MINUTE).await.unwrap();

    // This call tells node 1 that it is behind, but its peers cannot answer.
    let to_first = network.between("client", &address(1));
    to_first.set_both(Traffic::Hold);
    client.refresh().await.unwrap();
    to_first.set_both(Traffic::Forward);
    let first = client.configuration().select([1]).unwrap();
    first.quorum_call(&ECHO, text("newer")).all().await.unwrap_err();

    hosts.remove(0).system.stop().await.unwrap();
}

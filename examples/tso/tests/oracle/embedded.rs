//! Tests the oracle embedded in Raft nodes, in one process with a paused clock.

use std::sync::Arc;
use std::time::Duration;

use crate::clocks::TestClock;
use gorums::{Configuration, ConfigurationBuilder, Server};
use raft::Storage;
use raft::testing::{Disk, Links};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tso::{Client, ClientBuilder, Options, Phase, TsoNode};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) struct Running {
    pub(crate) node: TsoNode,
    serving: JoinHandle<Result<(), gorums::ServerError>>,
}

/// A three-node cluster whose disks outlive its nodes.
pub(crate) struct Cluster {
    pub(crate) clocks: Vec<Arc<TestClock>>,
    links: Links,
    pub(crate) disks: Vec<(Disk, Disk)>,
    pub(crate) running: Vec<Option<Running>>,
    seed: u64,
}

impl Cluster {
    pub(crate) async fn start(seed: u64) -> Self {
        let disks = (0..3).map(|_| <(Disk, Disk)>::default()).collect();
        let running = (0..3).map(|_| None).collect();
        let mut cluster = Self {
            clocks: (0..3).map(|_| Arc::default()).collect(),
            links: Links::new(3),
            disks,
            running,
            seed,
        };

        for (log, state) in &cluster.disks {
            Storage::on(log.backend(), state.backend()).unwrap().init(&tso::MarkMachine).unwrap();
        }
        for id in 1..=3 {
            cluster.spawn(id).await;
        }
        cluster
    }

    pub(crate) async fn spawn(&mut self, id: u32) {
        let index = id as usize - 1;
        let (log, state) = &self.disks[index];
        let storage = Storage::on(log.backend(), state.backend()).unwrap();

        let mut raft = raft::Options::new(id, Links::address(id));
        raft.seed = self.seed * 10 + u64::from(id);
        let links = self.links.clone();
        let seed = raft.seed;
        let connect =
            move |builder: ConfigurationBuilder| builder.connector(links.from(id)).jitter_seed(seed);

        let node = TsoNode::start_with_clock(
            raft,
            storage,
            connect,
            Options::default(),
            None,
            self.clocks[index].clone(),
        )
        .await
        .unwrap();

        let bound = node.add_services(Server::builder(), false, false).with_incoming(self.links.listen(id));
        let serving = tokio::spawn(bound.serve());

        let members = (1..=3).map(|id| (id, Links::address(id))).collect();
        node.raft().initialize(members).await.unwrap();
        self.running[index] = Some(Running { node, serving });
    }

    /// Kills a node as if it had lost power.
    pub(crate) async fn kill(&mut self, id: u32) {
        let index = id as usize - 1;
        let Running { node, serving } = self.running[index].take().unwrap();
        self.disks[index].0.lose_power();
        self.disks[index].1.lose_power();
        serving.abort();
        node.shutdown().await;
    }

    /// Returns a client whose timeout is long enough for several elections.
    pub(crate) fn client(&self) -> Client {
        self.client_builder().timeout(20 * SECOND).build().unwrap()
    }

    fn client_builder(&self) -> ClientBuilder {
        let connections = Configuration::builder().connector(self.links.from(0)).jitter_seed(self.seed);
        let nodes = (1..=3).map(|id| (id, Links::address(id)));
        Client::builder().nodes(nodes).connections(connections)
    }

    pub(crate) async fn leader(&self) -> u32 {
        self.leader_other_than(0).await
    }

    pub(crate) async fn leader_other_than(&self, other: u32) -> u32 {
        let others = self.running.iter().flatten().filter(|running| running.node.raft().id() != other);
        let waiting = others.map(|running| {
            let id = running.node.raft().id();
            let mut phase = running.node.phase();
            Box::pin(async move {
                phase.wait_for(|phase| matches!(phase, Phase::Serving { .. })).await.map(|_| id)
            })
        });
        let serving = timeout(30 * SECOND, futures_util::future::select_ok(waiting)).await;
        serving.unwrap().unwrap().0
    }
}

/// When the leader is removed, openraft transfers leadership, but the old leader briefly believes that it
/// still leads.
#[tokio::test(start_paused = true)]
async fn removed_leader_grants_nothing_once_successor_serves() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let old = &cluster.running[leader as usize - 1].as_ref().unwrap().node;
    old.grant(1).unwrap();

    old.raft().remove(leader).await.unwrap();
    cluster.leader_other_than(leader).await;

    let granted = old.grant(1);
    assert!(granted.is_err(), "{granted:?}");
}

/// After a restart, nodes without their files would not know the mark, and could grant the same timestamps
/// again.
#[tokio::test(start_paused = true)]
async fn grants_nothing_once_majority_has_lost_its_files() {
    // Each node is given as an offset from the leader, so 0 is the leader itself.
    for (deleted, serves) in [(&[0][..], true), (&[1], true), (&[0, 1], false), (&[1, 2], false)] {
        let cluster = Cluster::start(5).await;
        let client = cluster.client_builder().build().unwrap();
        let leader = cluster.leader().await as usize;
        let nodes: Vec<_> = cluster.running.iter().flatten().map(|running| &running.node).collect();

        for offset in deleted {
            nodes[(leader - 1 + offset) % 3].raft().disk().pretend_deleted();
        }
        sleep(3 * SECOND).await;

        assert_eq!(nodes.iter().any(|node| node.grant(1).is_ok()), serves, "{deleted:?}");
        assert_eq!(nodes.iter().any(|node| node.is_serving()), serves, "{deleted:?}");
        if !serves {
            let error = client.get().await.unwrap_err();
            assert!(error.to_string().contains("deleted"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn metrics_and_status_show_serving_node() {
    let cluster = Cluster::start(7).await;
    let client = cluster.client();
    client.get_batch(100).await.unwrap();
    let leader = cluster.leader().await;

    let node = &cluster.running[leader as usize - 1].as_ref().unwrap().node;
    let metrics = node.metrics();
    for line in
        ["tso_serving 1", "tso_timestamps_granted_total 100", "tso_calls_total 1", "tso_fences_total 1"]
    {
        assert!(metrics.contains(line), "{line} in\n{metrics}");
    }

    for id in 1..=3 {
        let status = client.status(id).await.unwrap();
        assert_eq!(status.phase, if id == leader { "serving" } else { "idle" });
        assert_eq!(status.leader.map(|hint| hint.node), (id != leader).then_some(leader));
    }
}

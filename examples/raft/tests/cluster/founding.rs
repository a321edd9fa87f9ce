//! Tests when nodes with empty storage start a cluster, and which cluster they join.

use gorums::testing::Traffic;
use gorums::{ConfigurationBuilder, Server};
use raft::testing::{Cluster, Disk, Links};
use raft::{Consistency, NoApplication, Node, Options, Storage};
use tokio::time::{sleep, timeout};

use crate::common::{SECOND, spawn};

/// Returns a network with room for six nodes, none of which is running.
async fn empty_network() -> Cluster {
    Cluster::builder(0).spare(6).start().await
}

async fn assert_no_election(cluster: &Cluster, nodes: &[u32]) {
    sleep(30 * SECOND).await;
    for id in nodes {
        assert_eq!(cluster.node(*id).status().term, 0, "node {id}");
    }
}

fn storage((log, state): &(Disk, Disk)) -> Storage {
    Storage::on(log.backend(), state.backend()).unwrap()
}

async fn start_alone(disks: &(Disk, Disk)) -> Node {
    let options = Options::new(1, Links::address(1));
    Node::start(options, storage(disks), |builder| builder, NoApplication).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn lone_initial_member_needs_init_which_works_only_until_it_has_run() {
    let disks = <(Disk, Disk)>::default();
    let members = || [(1, Links::address(1))].into();

    let node = start_alone(&disks).await;
    node.initialize(members()).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(node.status().term, 0);
    assert!(node.setup().check().unwrap_err().contains("`raft init --data"));
    node.shutdown().await;

    // The declaration can be repeated, and survives a power failure.
    for _ in 0..2 {
        storage(&disks).init(&NoApplication).unwrap();
        [&disks.0, &disks.1].into_iter().for_each(Disk::lose_power);
    }
    let node = start_alone(&disks).await;
    node.initialize(members()).await.unwrap();
    node.leadership().wait_for(raft::Leadership::is_leading).await.unwrap();
    node.shutdown().await;

    let copy = (Disk::with_bytes(disks.0.bytes()), Disk::with_bytes(disks.1.bytes()));
    let before = (copy.0.bytes(), copy.1.bytes());
    let error = storage(&copy).init(&NoApplication).unwrap_err().to_string();
    assert!(error.contains("already used"), "{error}");
    assert!((copy.0.bytes(), copy.1.bytes()) == before, "the data was modified");
}

#[tokio::test(start_paused = true)]
async fn initial_members_wait_until_a_majority_is_initialized() {
    let mut cluster = empty_network().await;
    cluster.init(1);
    for id in [1, 2, 3] {
        cluster.found(id, &[1, 2, 3]).await;
    }
    assert_no_election(&cluster, &[1, 2, 3]).await;

    // A crash while they wait does not keep them from finishing.
    for id in [3, 2] {
        cluster.kill(id).await;
        cluster.init(id);
        cluster.found(id, &[1, 2, 3]).await;
    }

    cluster.client_of([1, 2, 3]).put("k", "v").await.unwrap();
    for id in [1, 2, 3] {
        cluster.caught_up(id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn wiped_and_late_initial_members_wait_for_the_node_with_the_data() {
    let mut cluster = empty_network().await;
    for id in [1, 2] {
        cluster.init(id);
        cluster.found(id, &[1, 2, 3]).await;
    }
    let client = cluster.client_of([1]);
    client.put("k", "acknowledged").await.unwrap();

    // Node 2 loses its declaration along with its data.
    cluster.kill(1).await;
    cluster.wipe(2).await;
    cluster.init(3);
    for id in [2, 3] {
        cluster.found(id, &[1, 2, 3]).await;
    }
    assert_no_election(&cluster, &[2, 3]).await;

    cluster.found(1, &[1, 2, 3]).await;
    timeout(20 * SECOND, cluster.node(2).failed()).await.expect("the loss was not detected");

    cluster.leader().await;
    assert_eq!(client.get("k", Consistency::Linearizable).await.unwrap().value.unwrap(), "acknowledged");
}

#[tokio::test(start_paused = true)]
async fn late_member_rejects_a_wiped_majority_despite_init() {
    for is_up in [true, false] {
        let mut cluster = empty_network().await;
        for id in [1, 2] {
            cluster.init(id);
            cluster.found(id, &[1, 2, 3]).await;
        }
        cluster.client_of([1]).put("k", "v").await.unwrap();
        cluster.init(3);
        cluster.found(3, &[1, 2, 3]).await;
        cluster.caught_up(3).await;
        sleep(5 * SECOND).await;

        if !is_up {
            cluster.kill(3).await;
        }
        for id in [1, 2] {
            cluster.wipe(id).await;
        }
        for id in [1, 2] {
            cluster.init(id);
            cluster.found(id, &[1, 2, 3]).await;
        }

        if is_up {
            assert_no_election(&cluster, &[1, 2]).await;
        } else {
            sleep(10 * SECOND).await;
            cluster.found(3, &[1, 2, 3]).await;
        }
        for id in [1, 2] {
            let reason =
                timeout(20 * SECOND, cluster.node(id).failed()).await.expect("the loss was not detected");
            let expected =
                if is_up { "its data is gone" } else { "If you meant to start over, stop that node" };
            assert!(reason.contains(expected), "{reason}");
        }

        if !is_up {
            for id in [3, 2, 1] {
                cluster.kill(id).await;
            }
            for id in [1, 2] {
                cluster.found(id, &[1, 2, 3]).await;
            }
            cluster.client_of([1, 2]).put("k", "new").await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn advice_for_a_member_recreated_before_the_first_election_needs_no_leader() {
    let all = [1, 2, 3, 4];
    let mut cluster = empty_network().await;
    for id in [1, 2] {
        cluster.init(id);
        cluster.found(id, &all).await;
    }
    assert_no_election(&cluster, &[1, 2]).await;

    cluster.wipe(2).await;
    cluster.init(2);
    let reason = cluster.found(2, &all).await.failed().await;
    assert!(
        reason.contains("stop all initial members, delete their directories, run `raft init"),
        "{reason}"
    );

    for id in [1, 2] {
        cluster.wipe(id).await;
    }
    for id in all {
        cluster.init(id);
        cluster.found(id, &all).await;
    }
    cluster.client_of(all).put("k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn initial_members_with_different_lists_wait_until_the_lists_agree() {
    let all = [1, 2, 3, 4, 5];
    let mut cluster = empty_network().await;
    for id in all {
        cluster.init(id);
        cluster.found(id, if id <= 2 { &all[..3] } else { &all }).await;
    }
    assert_no_election(&cluster, &all).await;

    for id in [1, 2] {
        cluster.kill(id).await;
        cluster.found(id, &all).await;
    }

    cluster.client_of(all).put("k", "v").await.unwrap();
    for id in all {
        cluster.caught_up(id).await;
    }
}

#[tokio::test(start_paused = true)]
async fn late_nodes_with_a_longer_list_start_no_second_cluster() {
    let mut cluster = empty_network().await;
    for id in [1, 2] {
        cluster.init(id);
        cluster.found(id, &[1, 2, 3]).await;
    }
    cluster.client_of([1]).put("k", "v").await.unwrap();

    for id in [3, 4, 5] {
        cluster.init(id);
        cluster.found(id, &[1, 2, 3, 4, 5]).await;
    }

    assert_no_election(&cluster, &[3, 4, 5]).await;
}

#[tokio::test(start_paused = true)]
async fn init_rejects_a_node_that_its_peers_know_with_another_directory() {
    let mut cluster = empty_network().await;
    for id in [1, 2] {
        cluster.init(id);
        cluster.found(id, &[1, 2]).await;
    }
    cluster.client_of([1]).put("k", "v").await.unwrap();

    cluster.wipe(1).await;
    let reason = cluster.found(1, &[1, 2]).await.failed().await;
    assert!(reason.contains("member replace") && !reason.contains("init"), "{reason}");
    cluster.kill(1).await;

    let error = storage(&cluster.copy_disks(1)).init(&NoApplication).unwrap_err().to_string();
    assert!(error.contains("has lost its data"), "{error}");
}

/// Node 1 founded the cluster alone, so its peers have no record of its directory.
#[tokio::test(start_paused = true)]
async fn rejected_node_starts_no_second_cluster_despite_init() {
    for is_joining in [false, true] {
        let mut cluster = empty_network().await;
        cluster.init(1);
        cluster.found(1, &[1]).await;
        cluster.client_of([1]).put("k", "v").await.unwrap();
        for id in [2, 3] {
            cluster.join(id, &[1]).await;
            cluster.node(1).add_learner(id, Links::address(id)).await.unwrap();
            cluster.node(1).promote(id, None).await.unwrap();
        }

        cluster.wipe(1).await;
        let wiped =
            if is_joining { cluster.join(1, &[2, 3]).await } else { cluster.found(1, &[1, 2, 3]).await };
        let reason = wiped.failed().await;
        assert!(reason.contains("member replace") && !reason.contains("init"), "{reason}");
        cluster.kill(1).await;
        cluster.init(1);

        let alone = start_alone(&cluster.copy_disks(1)).await;
        let error = alone.initialize([(1, Links::address(1))].into()).await.unwrap_err().to_string();
        assert!(error.contains("second cluster"), "{error}");

        // Nor does it start one together with another empty node.
        cluster.kill(3).await;
        cluster.wipe(2).await;
        cluster.init(2);
        for id in [1, 2] {
            cluster.found(id, &[1, 2, 3]).await;
        }
        assert_no_election(&cluster, &[1]).await;
        assert!(!cluster.node(2).is_confirmed());
    }
}

/// Starts two single-node clusters on nodes 1 and 2. The first has a node 4, which has lost its disk.
async fn two_clusters_and_a_dead_member(is_voter: bool) -> Cluster {
    let mut cluster = empty_network().await;
    for id in [1, 2] {
        cluster.init(id);
        cluster.found(id, &[id]).await;
        cluster.client_of([id]).put("owner", id.to_string()).await.unwrap();
    }

    // Node 3 keeps the first cluster's quorum.
    for id in [3, 4] {
        cluster.join(id, &[1]).await;
        cluster.node(1).add_learner(id, Links::address(id)).await.unwrap();
        if is_voter {
            cluster.node(1).promote(id, None).await.unwrap();
        }
    }
    cluster.wipe(4).await;
    cluster
}

async fn assert_joins_second_cluster(cluster: &Cluster, node: &Node) {
    assert_eq!(timeout(20 * SECOND, node.failed()).await.ok(), None);
    assert_eq!(node.status().last_index, 0);

    timeout(20 * SECOND, cluster.node(2).add_learner(4, Links::address(4))).await.unwrap().unwrap();
    assert!(node.wait_applied(cluster.node(2).status().committed).await);
    let found = cluster.client_of([4]).get("owner", Consistency::Stale).await.unwrap();
    assert_eq!(found.value.unwrap(), "2");
}

#[tokio::test(start_paused = true)]
async fn joining_node_accepts_only_the_cluster_of_its_node_list() {
    for is_voter in [false, true] {
        let mut cluster = two_clusters_and_a_dead_member(is_voter).await;

        // At first, only the wrong cluster can reach the node.
        cluster.links().set_around(2, Traffic::Hold);
        cluster.join(4, &[2]).await;
        sleep(20 * SECOND).await;
        cluster.kill(4).await;
        cluster.links().set_around(2, Traffic::Forward);
        let node = cluster.join(4, &[2]).await;

        assert_joins_second_cluster(&cluster, &node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn joining_node_accepts_no_cluster_until_told_which_and_then_only_that_id() {
    let cluster = two_clusters_and_a_dead_member(false).await;
    let from = cluster.links().from(4);
    let connect = move |builder: ConfigurationBuilder| builder.connector(from.clone());
    let options = Options::new(4, Links::address(4));
    let node = Node::start(options, Storage::in_memory().unwrap(), connect, NoApplication).await.unwrap();
    let bound = node.add_services(Server::builder(), false).with_incoming(cluster.links().listen(4));
    spawn(async { bound.serve().await.unwrap() });

    // Neither the node's own entry nor that of its predecessor names a cluster.
    let error = node.join([(4, "other:1".to_owned()), (5, Links::address(4))].into(), None).unwrap_err();
    assert!(error.to_string().contains("--cluster-id"), "{error}");
    sleep(20 * SECOND).await;

    node.join([(1, Links::address(1))].into(), cluster.node(2).cluster_id()).unwrap();
    assert_joins_second_cluster(&cluster, &node).await;
}

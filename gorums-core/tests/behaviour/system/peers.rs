//! Tests quorums, set operations and options on a member's peers while some members are cut off.

use std::time::Duration;

use gorums_core::quorum::{self, Byzantine, QuorumRule};
use gorums_core::testing::{Cluster, Traffic};
use gorums_core::{
    CallOptions, Configuration, NodeErrorKind, NodeId, Quorum, QuorumCall, ReplySet, Retry, Stage,
};
use tokio::time::Instant;

use crate::common::{ECHO, MS, NOTE, OnConfiguration, OnNode, Test, Text, number, text};

const TIMEOUT: Duration = Duration::from_millis(700);

/// Starts five members, of which only the first `connected` can reach member 1. Also returns its peers.
async fn partitioned(connected: u32) -> (Cluster, Configuration) {
    let options = || Configuration::builder().call_options(CallOptions::new().timeout(TIMEOUT));
    let cluster = Cluster::of_systems_with(
        5,
        move |_, member| member.configuration(options()),
        |member| {
            let test = Test::new(member.id().get().into());
            member.add_service(test)
        },
    )
    .await;
    cluster.system(1).wait_for_peers(|peers| peers.len() == 5).await.unwrap();

    for other in connected + 1..=5 {
        cluster.between(1, other).set_both(Traffic::Drop);
    }
    let peers = cluster.system(1).wait_for_peers(|peers| peers.len() == connected as usize).await.unwrap();
    (cluster, peers)
}

fn echo(nodes: &Configuration) -> QuorumCall<Text, Text> {
    nodes.quorum_call(&ECHO, text("x"))
}

fn ids(nodes: &Configuration) -> Vec<u32> {
    nodes.node_ids().map(NodeId::get).collect()
}

#[tokio::test(start_paused = true)]
async fn every_majority_counts_all_members() {
    for connected in 1..=5 {
        let (_cluster, peers) = partitioned(connected).await;
        let each = || peers.each(|node| node.rpc(&ECHO, text("x")));
        let agreement = || quorum::agreement_by(Quorum::Majority, |_: &Text| ());
        let vote =
            |replies: &mut ReplySet<Text>| (replies.success_count() > replies.size() / 2).then_some(());

        let outcomes = [
            ("majority", echo(&peers).majority().await.is_ok()),
            ("sent", echo(&peers).send().majority().await.is_ok()),
            ("retried", echo(&peers).retry(Retry::up_to(2)).majority().await.is_ok()),
            ("order key", echo(&peers).order_key(1).majority().await.is_ok()),
            ("staged", echo(&peers).staged(Stage::balanced()).majority().await.is_ok()),
            ("rule", echo(&peers).decide(quorum::majority()).grace(MS).await.is_ok()),
            ("newest", echo(&peers).decide(quorum::newest(|reply: &Text| reply.number)).await.is_ok()),
            ("staged agreement", echo(&peers).staged(Stage::balanced()).decide(agreement()).await.is_ok()),
            ("combined", echo(&peers).decide(quorum::all().and(quorum::majority())).await.is_ok()),
            ("function", echo(&peers).quorum(vote).await.is_ok()),
            ("each", each().majority().await.is_ok()),
            ("staged each", each().staged(Stage::balanced()).decide(quorum::majority()).await.is_ok()),
        ];
        for (call, has_succeeded) in outcomes {
            assert_eq!(has_succeeded, connected >= 3, "{call} with {connected} peers");
        }

        let byzantine = echo(&peers).decide(quorum::gather(Byzantine { faults: 1 })).await;
        assert_eq!(byzantine.is_ok(), connected >= 4, "{connected} peers");
    }
}

#[tokio::test(start_paused = true)]
async fn error_names_the_members_that_are_not_connected() {
    let (_cluster, peers) = partitioned(2).await;

    let of_call = echo(&peers).majority().await.unwrap_err();
    let of_each = peers.each(|node| node.rpc(&ECHO, text("x"))).majority().await.unwrap_err();

    for error in [of_call, of_each] {
        assert_eq!((error.needed(), error.size()), (3, 5), "{error}");
        assert!(error.is_transient(), "{error}");
        let unavailable =
            error.nodes().iter().filter(|node| matches!(node.kind(), NodeErrorKind::Unavailable));
        assert_eq!(unavailable.map(|node| node.node().get()).collect::<Vec<_>>(), [3, 4, 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn all_and_multicasts_count_only_connected_members() {
    let (_cluster, peers) = partitioned(2).await;

    echo(&peers).all().await.unwrap();
    echo(&peers).decide(quorum::agreement_by(Quorum::All, |_: &Text| ())).await.unwrap();
    peers.each(|node| node.rpc(&ECHO, text("x"))).all().await.unwrap();
    peers.multicast(&NOTE, number(1)).majority().await.unwrap();
    assert_eq!(echo(&peers).decide(quorum::all()).await.unwrap().len(), 2);

    let newest = quorum::newest_of(Quorum::All, Quorum::Majority, |_: &Text| ());
    assert!(echo(&peers).decide(newest).await.unwrap().needs_write_back);

    let listed = [1, 3].map(|id| NodeId::new(id).unwrap());
    echo(&peers).decide(quorum::per_set([(listed, quorum::all())])).await.unwrap_err();
    echo(&peers.without([1, 2])).all().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn select_rejects_members_that_are_not_connected() {
    let (_cluster, peers) = partitioned(2).await;

    let error = peers.select([1, 2, 5]).unwrap_err();

    assert!(matches!(&error, gorums_core::ConfigError::UnknownNodes(ids) if ids == &[5]), "{error}");
}

#[tokio::test(start_paused = true)]
async fn derived_sets_count_the_members_that_were_not_removed() {
    let (_cluster, peers) = partitioned(2).await;
    let error = echo(&peers).majority().await.unwrap_err();

    for (name, nodes, size) in [
        ("without a peer", peers.without([1]), 4),
        ("without absent members", peers.without([4, 5]), 3),
        ("intersection", peers.intersection([2, 3, 4, 9]), 3),
        ("select", peers.select([2]).unwrap(), 1),
        ("difference", peers.difference(&peers.intersection([2, 3])), 3),
        ("union", peers.intersection([1, 3]).union(&peers.intersection([2, 3, 4])).unwrap(), 4),
        ("without errors", peers.without_errors(&error), 5),
        ("sorted", peers.sorted_by(gorums_core::latency), 5),
        ("take fewer", peers.take(1), 1),
        ("take more", peers.take(4), 4),
        ("options", peers.with_options(CallOptions::new().order_key(1)), 5),
    ] {
        let majority = echo(&nodes).majority().await;
        assert_eq!(majority.is_ok(), nodes.len() > size / 2, "{name}");
        assert_eq!(echo(&nodes).threshold(9).await.unwrap_err().size(), size, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn difference_compares_a_systems_configuration_with_its_own_peers() {
    let (cluster, peers) = partitioned(3).await;
    let members = cluster.system(1).configuration();

    assert_eq!(ids(&members.difference(&peers)), [4, 5]);
    assert_eq!(ids(&peers.difference(&members.without([2]))), [2]);
    assert_eq!(cluster.system(2).configuration().difference(&peers).len(), 5);
}

#[tokio::test(start_paused = true)]
async fn builders_call_options_apply_to_peers() {
    let (cluster, peers) = partitioned(5).await;
    cluster.between(1, 2).set_both(Traffic::Hold);

    let start = Instant::now();
    echo(&peers).all().await.unwrap_err();
    assert_eq!(start.elapsed(), TIMEOUT);

    peers.node(2).unwrap().rpc(&ECHO, text("x")).await.unwrap_err();
    assert_eq!(start.elapsed(), 2 * TIMEOUT);
}

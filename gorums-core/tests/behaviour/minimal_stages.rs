//! A staged call contacts only a minimal quorum for its rule, in the order that the user chose.

use std::cmp::Reverse;
use std::time::Duration;

use gorums_core::quorum::{
    QuorumRule, Weighted, Zones, agreement_by, gather, majority, matching_by, per_set, threshold,
};
use gorums_core::{NodeId, Stage};
use tokio::time::{Instant, sleep};

use crate::common::*;

const DELAY: Duration = Duration::from_secs(1);

fn ids() -> impl Iterator<Item = NodeId> {
    (1..=12).filter_map(NodeId::new)
}

/// Checks which of 12 nodes a staged quorum call and a staged `each` contact, when the highest ids are
/// preferred.
async fn assert_contacts(rule: impl QuorumRule<Text> + Clone, request: &str, expected: &[u64]) {
    for is_each in [false, true] {
        let (mut cluster, services) = faulty(Transport::Memory, 12).await;
        let nodes = cluster.configuration().sorted_by(|node| Reverse(node.id()));
        // Give the first node a latency sample, which would put it last if nodes were ordered by latency.
        nodes.nodes()[0].rpc(&ECHO, text("warm")).await.unwrap();

        let stage = Stage::balanced_after(DELAY).in_order();
        let start = Instant::now();
        if is_each {
            nodes
                .each(|node| node.rpc(&ECHO, text(request)))
                .staged(stage)
                .decide(rule.clone())
                .await
                .unwrap();
        } else {
            nodes.quorum_call(&ECHO, text(request)).staged(stage).decide(rule.clone()).await.unwrap();
        }
        assert_eq!(start.elapsed() >= DELAY, request.starts_with("hang"));

        sleep(DELAY).await;
        let asked =
            services.iter().filter(|node| node.seen.texts.lock().unwrap().iter().any(|text| text == request));
        assert_eq!(asked.map(|node| node.id).collect::<Vec<_>>(), expected, "each: {is_each}");
        assert!(nodes.iter().all(|node| node.stats().missed == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn zone_rule_contacts_two_nodes_and_replaces_a_failed_one_from_a_needed_zone() {
    let two_zones = gather(Zones::new(ids().map(|id| (id, (id.get() - 1) / 4))).spread(2, 2));
    assert_contacts(two_zones.clone(), "x", &[8, 12]).await;
    assert_contacts(two_zones.clone(), "fail:8", &[7, 8, 12]).await;
    assert_contacts(two_zones.and(threshold(3)).map(drop), "x", &[8, 11, 12]).await;
}

#[tokio::test(start_paused = true)]
async fn every_rule_contacts_a_minimal_quorum() {
    let same = |reply: &Text| reply.text.clone();
    let stakes = Weighted::new(ids().map(|id| (id, if id == 10 { 50 } else { 1 }))).needing(51);
    assert_contacts(agreement_by(stakes, same), "x", &[10, 12]).await;
    assert_contacts(matching_by(2, same).or(majority()), "x", &[11, 12]).await;
    assert_contacts(
        per_set([0, 6].map(|from| (ids().skip(from).take(3), majority()))),
        "fail:3",
        &[1, 2, 3, 8, 9],
    )
    .await;
    assert_contacts(threshold(11), "hang:12", &(1..=12).collect::<Vec<_>>()).await;
}

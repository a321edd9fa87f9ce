//! Correctable calls that end before all nodes have replied.

use crate::common::*;
use gorums_core::*;

#[tokio::test]
async fn a_correctable_that_reached_its_level_leaves_the_slower_nodes_alone() {
    let cluster = Cluster::start(2).await;
    let often = Backoff { initial: 5 * MS, max: 5 * MS };
    let configuration = Configuration::builder()
        .nodes(cluster.addresses.iter().map(ToString::to_string).chain(["127.0.0.1:9".into()]))
        .backoff(often)
        .connect_lazy()
        .unwrap();

    configuration.quorum_call(&ECHO, text("x")).wait_for_ready(true).majority().await.unwrap();
    assert_eq!(configuration.nodes()[2].stats().queue.queued, 1);

    let mut c = configuration.quorum_call(&ECHO, text("x")).wait_for_ready(true).correctable(2);
    c.done().await.unwrap();
    assert_eq!(configuration.nodes()[2].stats().queue.queued, 2, "withdrawn from the third node");
}

#[tokio::test]
async fn a_correctable_out_of_reach_is_done() {
    let cluster = Cluster::start(3).await;
    let configuration = cluster.configuration();
    let mut c = configuration.quorum_call(&ECHO, text("hang:3")).no_timeout().correctable(4);
    within("a call that needs 4 of 3 nodes", c.done()).await.unwrap_err();
}

/// Regression test: the error used to omit nodes that had not replied when the final level became
/// unreachable.
#[tokio::test]
async fn nodes_that_a_correctable_call_did_not_wait_for_are_named() {
    let cluster = Cluster::start(3).await;
    let configuration = cluster.configuration();
    let error = configuration.quorum_call(&ECHO, text("fail:1")).correctable(3).done().await.unwrap_err();
    assert_eq!(error.nodes().len() + error.replies(), 3, "{error}");
}

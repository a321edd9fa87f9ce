//! Correctable calls that end before all nodes have replied.

use crate::common::*;
use gorums_core::*;

#[tokio::test]
async fn finished_correctable_call_does_not_withdraw_queued_requests() {
    let cluster = Cluster::start(2).await;
    let backoff = Backoff { initial: 5 * MS, max: 5 * MS };
    let configuration = Configuration::builder()
        .nodes(cluster.addresses.iter().map(ToString::to_string).chain(["127.0.0.1:9".into()]))
        .backoff(backoff)
        .connect_lazy()
        .unwrap();

    configuration.quorum_call(&ECHO, text("x")).wait_for_ready(true).majority().await.unwrap();
    assert_eq!(configuration.nodes()[2].stats().queue.queued, 1);

    let mut correctable = configuration.quorum_call(&ECHO, text("x")).wait_for_ready(true).correctable(2);
    correctable.done().await.unwrap();
    assert_eq!(configuration.nodes()[2].stats().queue.queued, 2, "the request to node 3 was withdrawn");
}

#[tokio::test]
async fn correctable_with_unreachable_level_fails() {
    let cluster = Cluster::start(3).await;
    let configuration = cluster.configuration();
    let mut correctable = configuration.quorum_call(&ECHO, text("hang:3")).no_timeout().correctable(4);
    within("a call that needs 4 of 3 nodes", correctable.done()).await.unwrap_err();
}

/// The call fails as soon as the final level is unreachable, which can be before every node has replied.
#[tokio::test]
async fn correctable_error_lists_nodes_that_had_not_replied() {
    let cluster = Cluster::start(3).await;
    let configuration = cluster.configuration();
    let error = configuration.quorum_call(&ECHO, text("fail:1")).correctable(3).done().await.unwrap_err();
    assert_eq!(error.nodes().len() + error.replies(), 3, "{error}");
}

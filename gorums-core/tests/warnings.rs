//! Checks that a call reports the options that it ignores. Each warning is logged only once per process, so
//! these tests need their own binary.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

use gorums_core::membership::Members;
use gorums_core::testing::Cluster;
use gorums_core::{
    CallOptions, Configuration, MetadataMap, NodeError, QuorumError, Retry, Server, Stage, Status,
};
use test_support::{Log, SECOND};
use tokio::time::sleep;

#[gorums_macros::service(crate = "::gorums_core")]
trait Store {
    #[quorumcall(concurrent)]
    async fn work(&self, seconds: u32) -> Result<(), Status>;
}

struct Worker;

impl Store for Worker {
    async fn work(&self, seconds: u32) -> Result<(), Status> {
        sleep(seconds * SECOND).await;
        Ok(())
    }
}

async fn start() -> Cluster {
    Cluster::in_memory(3, |_| Server::builder().add_service(StoreServer::new(Worker))).await
}

fn tenant(name: &str) -> CallOptions {
    let mut metadata = MetadataMap::new();
    metadata.insert("tenant", name.parse().unwrap());
    CallOptions::new().metadata(metadata)
}

async fn fail_over(nodes: &Configuration, options: CallOptions, seconds: u32) -> Result<(), NodeError> {
    nodes.nodes()[0].work(seconds).failover(nodes).options(options).await
}

#[tokio::test(start_paused = true)]
async fn ignored_options_warn_once_but_defaults_do_not_warn() {
    let (log, _guard) = Log::capture(tracing::Level::WARN);
    let mut cluster = start().await;
    let nodes =
        cluster.configure(|builder| builder.call_options(tenant("a").retry(Retry::up_to(3)))).unwrap();
    let options = tenant("b").retry(Retry::up_to(4));
    let of_b = nodes.with_options(options.clone());

    fail_over(&nodes, CallOptions::new(), 0).await.unwrap();
    fail_over(&nodes, CallOptions::new().retry(Retry::up_to(1)).order_key(1), 0).await.unwrap();
    fail_over(&nodes, CallOptions::new().retry(Retry::up_to(2).rounds()), 0).await.unwrap();
    fail_over(&of_b, options, 0).await.unwrap();
    fail_over(&of_b, tenant("c"), 0).await.unwrap();
    fail_over(&Members::new(nodes.clone()).configuration(), CallOptions::new(), 0).await.unwrap();
    for nodes in [&nodes, &of_b] {
        nodes.work(0).staged(Stage::adaptive()).majority().await.unwrap();
        nodes.each(|node| node.work(0)).staged(Stage::adaptive()).majority().await.unwrap();
    }
    assert_eq!(log.take_lines(""), [""; 0]);

    for expected in [1, 0] {
        fail_over(&of_b, CallOptions::new(), 0).await.unwrap();
        assert_eq!(log.take_lines("(such as `tenant`) that was set with `with_options`").len(), expected);
        nodes.nodes()[0].work(0).retry(Retry::up_to(3)).failover(&nodes).await.unwrap();
        assert_eq!(log.take_lines("add `.rounds()`").len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_error_mentions_longer_timeout_that_was_ignored() {
    let mut cluster = start().await;
    let nodes = cluster.configuration();
    let long = CallOptions::new().timeout(30 * SECOND);
    let patient = nodes.with_options(long.clone());
    let text = |result: Result<(), QuorumError>| result.unwrap_err().to_string();

    let error = fail_over(&patient, CallOptions::new(), 8).await.unwrap_err().to_string();
    assert!(error.contains("after 5s, because the timeout of 30s set on the configuration"), "{error}");
    let error = text(patient.each(|node| node.work(8)).majority().await);
    assert!(error.contains("after 5s, because the timeout of 30s set on `each`"), "{error}");
    let error = text(nodes.each(|node| node.work(8)).no_timeout().majority().await);
    assert!(error.contains("add `.no_timeout()`"), "{error}");

    fail_over(&patient, long, 8).await.unwrap();
    patient.each(|node| node.work(8).timeout(30 * SECOND)).majority().await.unwrap();

    for error in [
        fail_over(&nodes, CallOptions::new(), 8).await.unwrap_err().to_string(),
        fail_over(&patient, CallOptions::new().timeout(SECOND), 8).await.unwrap_err().to_string(),
        text(patient.each(|node| node.work(8).timeout(SECOND)).majority().await),
        text(nodes.each(|node| node.work(8)).majority().await),
        text(patient.work(8).timeout(5 * SECOND).majority().await),
    ] {
        assert!(!error.contains("does not apply"), "{error}");
    }
}

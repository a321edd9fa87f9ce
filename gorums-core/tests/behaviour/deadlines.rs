//! G3: a call waits no longer than its deadline, and its error lists the nodes that were late.

use std::time::Duration;

use crate::common::*;
use gorums_core::*;

/// A generous timeout whose only purpose is to turn a hang into a failure.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn waiting_for_room_at_down_node_does_not_spin() {
    let (tx, rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let backoff = Backoff { initial: 5 * MS, max: 5 * MS };
            let configuration = Configuration::builder()
                .nodes(["127.0.0.1:9"])
                .backoff(backoff)
                .queue_limit(1)
                .connect_lazy()
                .unwrap();
            let _ = configuration.wait_connected().await;
            // Wait until the node is known to be down.
            tokio::time::sleep(100 * MS).await;

            // The first message fills the queue, so the second has to wait for room.
            configuration
                .multicast(&NOTE, text("1"))
                .wait_for_ready(true)
                .timeout(Duration::from_secs(3600))
                .send()
                .unwrap();
            let error = configuration
                .multicast(&NOTE, text("2"))
                .wait_for_ready(true)
                .overflow(Overflow::Wait)
                .timeout(200 * MS)
                .all()
                .await
                .unwrap_err();
            tx.send(error.kind()).unwrap();
        });
    });

    let kind = rx.recv_timeout(PATIENCE).expect("the call is spinning and ignores its 200 ms deadline");
    assert_eq!(kind, QuorumErrorKind::DeadlineExceeded);
}

/// G3: a request without a deadline stays queued, even for more than a day.
#[tokio::test(start_paused = true)]
async fn call_without_deadline_waits_indefinitely_for_node() {
    let server = |_| Server::builder().add_service(Test::new(1));
    let mut cluster = gorums_core::testing::Cluster::in_memory(1, server).await;
    let hour = Duration::from_secs(3600);
    let configuration =
        cluster.configure(|builder| builder.backoff(Backoff { initial: hour, max: hour })).unwrap();

    cluster.stop(1).await;
    let call = configuration.streaming_call(&COUNT, number(3)).no_timeout().wait_for_ready(true);
    let replies = call.send();
    tokio::time::sleep(25 * hour).await;
    cluster.start(1).await;

    let replies = tokio::time::timeout(2 * hour, futures_util::StreamExt::collect::<Vec<_>>(replies));
    let replies = replies.await.expect("the call neither completed nor failed");
    assert_eq!(replies.len(), 3);
    assert!(replies.iter().all(|reply| reply.result.is_ok()));

    drop(configuration);
    cluster.finish().await;
}

/// G3: the nodes report that the deadline has passed before the caller polls the call.
#[tokio::test(start_paused = true)]
async fn deadline_noticed_by_nodes_first_is_reported_as_deadline_exceeded() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();

    let first = configuration.quorum_call(&ECHO, text("sleep:1000")).send();
    let node = configuration.node(1).unwrap();
    let limit = 900 * MS;
    let rpc = node.rpc(&ECHO, text("x")).timeout(limit).send();
    let majority = configuration.quorum_call(&ECHO, text("x")).timeout(limit).send();
    let custom = configuration.quorum_call(&ECHO, text("x")).timeout(limit).send();
    tokio::time::sleep(1_100 * MS).await;

    let error = rpc.await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::DeadlineExceeded), "{error}");
    let error = majority.majority().await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");
    let never = |_: &mut ReplySet<Text>| None::<Text>;
    let error = custom.quorum(never).await.unwrap_err();
    assert_eq!(error.kind(), QuorumErrorKind::DeadlineExceeded, "{error}");

    first.all().await.unwrap();
    drop(configuration);
    cluster.finish().await;
}

/// A quorum function that gives up at the first failure.
struct FailFast;

impl QuorumFunction<Text> for FailFast {
    type Output = ();

    fn decide(&mut self, replies: &mut ReplySet<Text>) -> Decision<()> {
        if replies.failures().is_empty() { Decision::Pending } else { Decision::Impossible }
    }
}

/// The deadline fails several nodes together.
#[tokio::test]
async fn error_lists_every_late_node() {
    let cluster = Cluster::start(3).await;
    let configuration = cluster.configuration();
    let call = || configuration.quorum_call(&ECHO, text("hang")).timeout(50 * MS);

    let error = call().correctable(3).done().await.unwrap_err();
    assert_eq!(error.nodes().len(), 3, "{error}");
    assert_eq!(error.replies(), 0, "{error}");

    let error = call().quorum(FailFast).await.unwrap_err();
    assert_eq!(error.nodes().len(), 3, "{error}");
    assert_eq!(error.replies(), 0, "{error}");
}

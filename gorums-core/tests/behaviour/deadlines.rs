//! G3: a call waits no longer than its deadline, and its error lists the nodes that were late.

use std::time::Duration;

use crate::common::*;
use gorums_core::*;

/// A generous timeout whose only purpose is to turn a hang into a failure.
const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn waiting_for_room_of_a_node_that_is_down_does_not_spin() {
    let (tx, rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let often = Backoff { initial: 5 * MS, max: 5 * MS };
            let configuration = Configuration::builder()
                .nodes(["127.0.0.1:9"])
                .backoff(often)
                .queue_limit(1)
                .connect_lazy()
                .unwrap();
            let _ = configuration.wait_connected().await;
            // Wait until the node is known to be down.
            tokio::time::sleep(100 * MS).await; // down by now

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

    let kind = rx.recv_timeout(PATIENCE).expect("spins: its own deadline of 200 ms is never looked at");
    assert_eq!(kind, QuorumErrorKind::DeadlineExceeded);
}

/// G3 regression test: a request used to be dropped after a day in the queue, without notifying a caller that
/// had no deadline.
#[tokio::test(start_paused = true)]
async fn a_call_without_a_deadline_waits_for_its_node_for_as_long_as_it_takes() {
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
    let replies = replies.await.expect("the call neither goes on nor fails");
    assert!(replies.len() == 3 && replies.iter().all(|reply| reply.result.is_ok()));

    drop(configuration);
    cluster.finish().await;
}

/// G3: the nodes report that the deadline has passed before the caller polls the call.
#[tokio::test(start_paused = true)]
async fn a_deadline_that_nodes_noticed_first_is_a_deadline_all_the_same() {
    let (mut cluster, _) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();

    let first = configuration.quorum_call(&ECHO, text("sleep:1000")).send();
    let (node, limit) = (configuration.node(1).unwrap(), 900 * MS);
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
struct Unforgiving;

impl QuorumFunction<Text> for Unforgiving {
    type Output = ();

    fn decide(&mut self, replies: &mut ReplySet<Text>) -> Decision<()> {
        if replies.failures().is_empty() { Decision::Pending } else { Decision::Impossible }
    }
}

/// Regression test: the error used to list only the first late node when several failures arrived together.
#[tokio::test]
async fn every_node_that_was_late_is_named() {
    let cluster = Cluster::start(3).await;
    let configuration = cluster.configuration();
    let call = || configuration.quorum_call(&ECHO, text("hang")).timeout(50 * MS);

    let error = call().correctable(3).done().await.unwrap_err();
    assert_eq!((error.nodes().len(), error.replies()), (3, 0), "{error}");
    let error = call().quorum(Unforgiving).await.unwrap_err();
    assert_eq!((error.nodes().len(), error.replies()), (3, 0), "{error}");
}

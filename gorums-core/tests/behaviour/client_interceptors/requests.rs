//! Per-node requests: mapping them, skipping nodes, and adding metadata.

use std::time::Duration;

use futures_util::StreamExt;
use gorums_core::{
    CallInterceptor, Decision, MetadataMap, Node, NodeErrorKind, NodeRequest, QuorumErrorKind,
    QuorumFunction, ReplySet, Status,
};

use crate::client_interceptors::{TERMINALS, connect_three, echo, finish, ids};
use crate::common::{
    COUNT, Cluster, ECHO, NOTE, OnConfiguration, OnNode, Text, eventually, number, spawn, text, within,
};

/// Appends the node's id to the request's text.
fn named(request: &Text, node: &Node) -> Text {
    Text { text: format!("{}-{}", request.text, node.id()), number: request.number }
}

/// Returns a mapping that skips the given nodes.
fn skip<const N: usize>(ids: [u32; N]) -> impl FnMut(&Text, &Node) -> Option<Text> + Send + 'static {
    move |request, node| (!ids.contains(&node.id().get())).then(|| request.clone())
}

#[tokio::test]
async fn each_node_gets_its_own_request() {
    let (cluster, tests, configuration) = connect_three().await;

    // Mappings run in the order in which they were added.
    let call = echo(&configuration, "x")
        .map_request(|r, node| Some(named(r, node)))
        .map_request(|r, node| Some(named(r, node)));
    let mut replies: Vec<_> = call.send().map(|reply| reply.result.unwrap().text).collect().await;
    replies.sort();
    assert_eq!(replies, ["x-1-1", "x-2-2", "x-3-3"]);

    // Without a mapping, all nodes get the same request.
    echo(&configuration, "y").all().await.unwrap();
    for (test, id) in tests.iter().zip(1..) {
        assert_eq!(*test.seen.texts.lock().unwrap(), [format!("x-{id}-{id}"), "y".to_owned()]);
    }

    finish(cluster, configuration).await;
}

#[tokio::test]
async fn skipped_node_is_neither_success_nor_failure() {
    let (cluster, tests, configuration) = connect_three().await;
    for (name, terminal) in TERMINALS {
        let call = || echo(&configuration, name).map_request(skip([2]));
        assert_eq!(terminal(call(), 2).await.unwrap().text, name);

        let error = within(name, terminal(call(), 3)).await.unwrap_err();
        assert_eq!(error.kind(), QuorumErrorKind::Incomplete, "{name}: {error}");
        let skipped = error.nodes().iter().find(|error| error.node() == 2).unwrap();
        assert!(matches!(skipped.kind(), NodeErrorKind::Skipped), "{name}: {skipped}");
        assert!(!skipped.is_transient());
        assert!(!skipped.is_ambiguous());
        assert!(skipped.status().is_none());

        // The skipped node is not treated as faulty.
        assert_eq!(configuration.without_errors(&error).len(), 3, "{name}");
        assert!(configuration.nodes()[1].last_error().is_none());
    }

    assert!(tests[1].seen.texts.lock().unwrap().is_empty(), "nothing was sent");
    assert_eq!(configuration.nodes()[1].stats().queue.offered, 0);

    finish(cluster, configuration).await;
}

/// The call fails immediately, even though a node hangs and the deadline is far away.
#[tokio::test(start_paused = true)]
async fn call_fails_immediately_if_too_many_nodes_are_skipped() {
    let (cluster, _, configuration) = connect_three().await;
    for (name, terminal) in &TERMINALS[..2] {
        let start = tokio::time::Instant::now();
        let call = echo(&configuration, "hang").map_request(skip([1, 3])).timeout(Duration::from_secs(60));
        let error = terminal(call, 2).await.unwrap_err();
        assert_eq!(start.elapsed(), Duration::ZERO, "{name}");
        assert_eq!(error.kind(), QuorumErrorKind::Incomplete);
        assert_eq!(error.needed(), 2);
        assert_eq!(error.replies(), 0);
        assert_eq!(ids(error.nodes()), [1, 2, 3]);
        assert!(matches!(error.nodes()[1].kind(), NodeErrorKind::Cancelled), "{name}: {error}");

        let error = terminal(echo(&configuration, "x").map_request(skip([1, 2, 3])), 1).await.unwrap_err();
        assert!(error.nodes().iter().all(|error| matches!(error.kind(), NodeErrorKind::Skipped)));
        assert!(!error.is_ambiguous());
        assert!(!error.is_transient());
        assert_eq!(Status::from(error).code(), gorums_core::Code::Cancelled);
    }

    // The same holds for a correctable call, and for a quorum function that checks `outstanding`.
    let call = || echo(&configuration, "hang").map_request(skip([1, 3])).timeout(Duration::from_secs(60));
    let start = tokio::time::Instant::now();
    assert!(call().correctable(2).done().await.is_err());
    assert!(call().quorum(TwoOrNone).await.is_err());
    assert_eq!(start.elapsed(), Duration::ZERO);

    finish(cluster, configuration).await;
}

struct TwoOrNone;

impl QuorumFunction<Text> for TwoOrNone {
    type Output = ();

    fn decide(&mut self, replies: &mut ReplySet<Text>) -> Decision<()> {
        assert!(replies.failures().is_empty());
        match replies.success_count() {
            2.. => Decision::Reached(()),
            successes if successes + replies.outstanding() < 2 => Decision::Impossible,
            _ => Decision::Pending,
        }
    }
}

#[tokio::test]
async fn quorum_function_sees_skipped_nodes() {
    let (cluster, _, configuration) = connect_three().await;
    let call =
        echo(&configuration, "fail:3").map_request(skip([2])).quorum(|replies: &mut ReplySet<Text>| {
            let counts = (replies.success_count(), replies.failure_count(), replies.left_out().len());
            (replies.outstanding() == 0).then_some(counts)
        });
    assert_eq!(call.await.unwrap(), (1, 1, 1));

    // The reply stream yields an item for every node, including skipped ones.
    let call = echo(&configuration, "x").map_request(skip([2]));
    let skipped: Vec<_> = call.send().filter_map(async |reply| reply.result.err()).collect().await;
    assert_eq!(ids(&skipped), [2]);

    finish(cluster, configuration).await;
}

/// Based on `TestMulticastPerNode` in Go Gorums.
#[tokio::test]
async fn multicast_maps_request_per_node() {
    const CALLS: u64 = 50;
    for size in [1, 3, 9] {
        for skipped in [vec![], vec![1], vec![2], vec![1, 2], vec![1, 2, 3]] {
            for waits in [false, true] {
                let cluster = Cluster::start(size).await;
                let configuration = cluster.configuration();
                configuration.wait_connected().await.unwrap();

                for n in 1..=CALLS {
                    let left_out = skipped.clone();
                    let call = configuration.multicast(&NOTE, number(n)).map_request(move |request, node| {
                        let id = node.id().get();
                        (!left_out.contains(&id)).then(|| number(request.number + u64::from(id)))
                    });
                    if waits { within("multicast", call.all()).await.unwrap() } else { call.send().unwrap() }
                }

                for (index, id) in (0..).zip(1..=size) {
                    let calls = if skipped.contains(&(id as u32)) { 0 } else { CALLS };
                    let expected: Vec<_> = (1..=calls).map(|n| n + id).collect();
                    eventually("received", || cluster.seen(index).len() >= expected.len()).await;
                    assert_eq!(cluster.seen(index), expected);
                }

                configuration.close().await;
            }
        }
    }
}

/// For a multicast, `all` needs only the nodes that are not skipped. Skipping nodes does not reduce the
/// number that `majority` or `threshold` needs.
#[tokio::test]
async fn skipping_nodes_does_not_shrink_majority() {
    let (cluster, _, configuration) = connect_three().await;
    let call = |skipped: [u32; 2]| configuration.multicast(&NOTE, text("x")).map_request(skip(skipped));

    call([1, 1]).majority().await.unwrap();
    call([1, 2]).all().await.unwrap();
    call([1, 2]).first().await.unwrap();

    for result in [call([1, 2]).majority().await, call([1, 2]).threshold(2).await] {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), QuorumErrorKind::SendFailure);
        assert_eq!(error.needed(), 2);
        assert_eq!(error.replies(), 1);
        assert_eq!(ids(error.nodes()), [1, 2]);
    }

    // The node that was never skipped is still reachable.
    configuration.nodes()[2].rpc(&ECHO, text("alive")).await.unwrap();
    finish(cluster, configuration).await;
}

#[tokio::test]
async fn streaming_call_maps_request_per_node() {
    let (cluster, _, configuration) = connect_three().await;
    let call = configuration
        .streaming_call(&COUNT, number(0))
        .map_request(|_, node| (node.id() != 2).then(|| number(node.id().get().into())));

    let mut replies: Vec<_> = call
        .send()
        .map(|reply| (reply.node.get(), reply.result.map(|reply| reply.number).ok()))
        .collect()
        .await;
    replies.sort_unstable();

    assert_eq!(replies, [(1, Some(1)), (2, None), (3, Some(1)), (3, Some(2)), (3, Some(3))]);
    finish(cluster, configuration).await;
}

/// An interceptor that reads the message from earlier mappings, adds metadata, and skips node 3.
struct TagAndSkip;

impl CallInterceptor<Text, Text> for TagAndSkip {
    fn request(&mut self, request: &mut NodeRequest<'_, Text>) {
        assert_eq!(request.message().text, "meta");
        let trace = format!("{}/{}", request.node().id(), request.metadata_mut().len());
        request.metadata_mut().insert("x-trace", trace.parse().unwrap());
        if request.node().id() == 3 {
            request.skip();
        }
    }
}

#[tokio::test]
async fn each_node_gets_its_own_metadata() {
    let (cluster, _, configuration) = connect_three().await;
    let mut metadata = MetadataMap::new();
    metadata.insert("x-other", "1".parse().unwrap());
    let call = echo(&configuration, "x")
        .map_request(|_, _| Some(text("meta")))
        .intercept(TagAndSkip)
        .map_metadata(|metadata, node| {
            assert_ne!(node.id(), 3, "node 3 was already skipped");
            metadata.insert("x-more", "1".parse().unwrap());
        })
        .metadata(metadata);

    let mut texts: Vec<_> =
        call.send().filter_map(async |reply| Some(reply.result.ok()?.text)).collect().await;
    texts.sort();
    assert_eq!(texts, ["1/1", "2/1"]);

    let reply = configuration.nodes()[0].rpc(&ECHO, text("meta")).map_metadata(|metadata, _| {
        metadata.insert("x-trace", "mapped".parse().unwrap());
    });
    assert_eq!(reply.await.unwrap().text, "mapped");

    finish(cluster, configuration).await;
}

/// A mapping that panics leaves no call state behind.
#[tokio::test]
async fn panic_in_mapping_propagates_to_caller() {
    let (cluster, tests, configuration) = connect_three().await;
    let call = echo(&configuration, "x").map_request(|_, node| {
        assert_ne!(node.id(), 2, "told to panic");
        None
    });

    assert!(spawn(call.all()).await.unwrap_err().is_panic());
    assert!(tests.iter().all(|test| test.seen.texts.lock().unwrap().is_empty()));

    finish(cluster, configuration).await;
}

#[tokio::test]
async fn skipped_rpc_fails_without_being_sent() {
    let (cluster, tests, configuration) = connect_three().await;

    let error = configuration.nodes()[0].rpc(&ECHO, text("x")).map_request(|_, _| None).await.unwrap_err();
    assert!(matches!(error.kind(), NodeErrorKind::Skipped), "{error}");
    assert_eq!(Status::from(error).code(), gorums_core::Code::Cancelled);
    assert!(tests[0].seen.texts.lock().unwrap().is_empty());

    finish(cluster, configuration).await;
}

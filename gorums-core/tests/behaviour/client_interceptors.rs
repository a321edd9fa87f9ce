//! Client interceptors, which customize the request for each node, and transform, inspect or filter replies.

mod metadata;
mod replies;
mod requests;

use std::sync::{Arc, Mutex};

use crate::common::{ECHO, OnConfiguration, Test, Text, Transport, faulty};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gorums_core::testing::Cluster;
use gorums_core::{Configuration, NodeError, NodeId, QuorumCall, QuorumError, ReplySet};

/// Starts three in-memory nodes and connects to them.
async fn connect_three() -> (Cluster, Vec<Test>, Configuration) {
    let (mut cluster, tests) = faulty(Transport::Memory, 3).await;
    let configuration = cluster.configuration();
    configuration.wait_connected().await.unwrap();
    (cluster, tests, configuration)
}

async fn finish(cluster: Cluster, configuration: Configuration) {
    assert_eq!(configuration.pending(), 0);
    assert!(configuration.iter().all(|node| node.pending() == 0));
    drop(configuration);
    cluster.finish().await;
}

/// The entries that an interceptor has recorded.
type Log<T> = Arc<Mutex<Vec<T>>>;

fn ids<'a>(errors: impl IntoIterator<Item = &'a NodeError>) -> Vec<u32> {
    errors.into_iter().map(|error| error.node().get()).collect()
}

type Call = QuorumCall<Text, Text>;
type Terminal = fn(Call, usize) -> BoxFuture<'static, Result<Text, QuorumError>>;

/// All the ways to wait for a given number of replies.
const TERMINALS: [(&str, Terminal); 6] = [
    ("threshold", |call, count| call.threshold(count).boxed()),
    ("sent, threshold", |call, count| call.send().threshold(count).boxed()),
    ("quorum function", |call, count| call.quorum(any(count)).boxed()),
    ("sent, quorum function", |call, count| call.send().quorum(any(count)).boxed()),
    ("correctable", |call, count| async move { call.correctable(count).done().await.cloned() }.boxed()),
    ("read", |call, count| read(call, count).boxed()),
];

fn any(count: usize) -> impl FnMut(&mut ReplySet<Text>) -> Option<Text> {
    move |replies| {
        let done = replies.success_count() >= count;
        if done { replies.take_successes().pop().map(|(_, reply)| reply) } else { None }
    }
}

/// Reads one reply, and then waits for the quorum.
async fn read(call: Call, count: usize) -> Result<Text, QuorumError> {
    let mut replies = call.send();
    match replies.next().await.map(|reply| reply.result) {
        Some(Ok(reply)) if count == 1 => Ok(reply),
        _ => replies.threshold(count).await,
    }
}

fn node(id: u32) -> NodeId {
    NodeId::new(id).unwrap()
}

/// Creates an `ECHO` quorum call with the given text.
fn echo(configuration: &Configuration, text: &str) -> Call {
    configuration.quorum_call(&ECHO, crate::common::text(text))
}

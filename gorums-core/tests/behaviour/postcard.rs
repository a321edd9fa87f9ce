//! Tests plain serde types as messages, with every call type and every way that encoding or decoding can
//! fail.

mod service;
mod wrong;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{OnConfiguration, OnNode, cluster_of};
use futures_util::StreamExt;
use gorums_core::testing::Cluster;
use gorums_core::{Code, Configuration, Methods, Next, Reply, Server, ServerCall, Stage, Status};
use service::{ECHO, Entry, Kind, NOTE, RPC, TELL, Tests, WATCH, entry};

/// Starts two nodes on an in-memory network, and one local node.
async fn nodes() -> (Cluster, Configuration, Vec<Tests>) {
    let tests: Vec<_> = (0..3).map(|_| Tests::default()).collect();
    let mut cluster = cluster_of(&tests[..2]).await;
    let local = tests[2].clone();
    let configuration = cluster.configure(|builder| builder.local_node(3, local)).unwrap();
    (cluster, configuration, tests)
}

#[tokio::test(start_paused = true)]
async fn every_call_type_supports_serde_messages() {
    let (cluster, configuration, tests) = nodes().await;

    let all = configuration.quorum_call(&ECHO, entry("all")).send();
    let replies: Vec<_> = all.map(|reply| reply.result.unwrap()).collect().await;
    assert_eq!(replies, vec![entry("all"); 3]);
    assert_eq!(configuration.quorum_call(&ECHO, entry("new")).newest().await.unwrap(), entry("new"));

    let staged =
        configuration.quorum_call(&ECHO, entry("stage")).staged(Stage::balanced_after(Duration::ZERO));
    assert_eq!(staged.all().await.unwrap(), entry("stage"));

    for node in configuration.nodes() {
        assert_eq!(node.rpc(&RPC, entry("rpc")).await.unwrap(), entry("rpc"));
        node.unicast(&TELL, entry("one")).await.unwrap();
        // Requests are handled in order, so this reply shows that the unicast was handled.
        node.rpc(&RPC, entry("rpc")).await.unwrap();
    }

    configuration.multicast(&NOTE, entry("each")).all().await.unwrap();
    configuration.quorum_call(&ECHO, entry("all")).all().await.unwrap();
    for tests in &tests {
        assert_eq!(*tests.received.lock().unwrap(), [entry("one"), entry("each")]);
    }

    let updates = configuration.streaming_call(&WATCH, entry("w")).send();
    let updates: Vec<_> = updates.map(|reply| reply.result.unwrap()).collect().await;
    let mut numbers: Vec<_> = updates.into_iter().map(|update| update.number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [0, 0, 0, 1, 1, 1, 2, 2, 2]);

    drop(configuration);
    cluster.finish().await;
}

/// The payload follows postcard's documented wire format, inside the same envelope that other methods use.
#[tokio::test(start_paused = true)]
async fn payload_is_plain_postcard() {
    let payloads = Arc::new(Mutex::new(Vec::new()));
    let recorded = payloads.clone();
    let server = move |_| {
        let recorded = recorded.clone();
        let record = move |call: ServerCall, next: Next| {
            recorded.lock().unwrap().push(call.payload().clone());
            next.run(call)
        };
        Server::builder().add_service(Tests::default()).interceptor(record)
    };

    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configuration();

    let entry = Entry { kind: Kind::Named("n".to_owned()), tags: BTreeMap::from([(1, None)]), ..entry("k") };
    configuration.quorum_call(&ECHO, entry).all().await.unwrap();

    // The fields are a string, a varint, a variant that holds a string, and a map with one entry.
    assert_eq!(*payloads.lock().unwrap(), [&[1, b'k', 0, 1, 1, b'n', 1, 1, 0][..]]);

    drop(configuration);
    cluster.finish().await;
}

/// Server interceptors read and write typed messages, regardless of the codec.
#[tokio::test(start_paused = true)]
async fn interceptors_can_read_and_replace_messages() {
    async fn change(mut call: ServerCall, next: Next) -> Result<Reply, Status> {
        let request: Entry = call.message()?;
        assert_eq!(call.message::<u64>().unwrap_err().code(), Code::Internal);
        call.set_message(&Entry { number: request.number + 1, ..request })?;

        let mut reply = next.run(call).await?;
        let response: Entry = reply.message()?;
        reply.set_message(&Entry { number: response.number * 10, ..response })?;
        Ok(reply)
    }

    let server = |_| Server::builder().add_service(Tests::default()).interceptor(change);
    let local = Methods::new().add_service(Tests::default()).interceptor(change);
    let mut cluster = Cluster::in_memory(1, server).await;
    let configuration = cluster.configure(|builder| builder.local_node(2, local)).unwrap();

    let replies = configuration.quorum_call(&ECHO, entry("k")).send();
    let numbers: Vec<_> = replies.map(|reply| reply.result.unwrap().number).collect().await;
    assert_eq!(numbers, [10, 10]);

    drop(configuration);
    cluster.finish().await;
}

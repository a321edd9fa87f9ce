//! Written against release b68e9d89, for what it has added. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`, with `mocks=true`.
#![allow(deprecated)]

mod simulation;
mod traits;

use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums::server::Updates;
use gorums::testing::Cluster;
use gorums::{Code, NodeError, NodeId, Requests, Server, ServerContext, Status};

include!("plugin.rs");

type Outcome = Result<(), Box<dyn std::error::Error>>;

const SECOND: Duration = Duration::from_secs(1);
const V: Value = Value { number: 7 };
const LEADER: u32 = 3;

struct Replica(NodeId);

impl Register for Replica {
    async fn read(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
        Ok(value)
    }

    async fn lead(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
        // Without a hint, this code ends a failover.
        if self.0 == LEADER { Ok(value) } else { Err(Status::not_found(LEADER.to_string())) }
    }

    async fn watch(
        &self,
        _: &ServerContext,
        value: Value,
        mut updates: Updates<Value>,
    ) -> Result<(), Status> {
        updates.send(value).await
    }

    async fn sum(&self, _: &ServerContext, mut values: Requests<Value>) -> Result<Value, Status> {
        let mut number = 0;
        while let Some(value) = values.message().await? {
            number += value.number;
        }
        Ok(Value { number })
    }

    async fn tell(&self, _: &ServerContext, _: Value) {}

    async fn announce(&self, _: &ServerContext, _: Value) {}
}

async fn cluster() -> Cluster {
    Cluster::in_memory(3, |id| {
        Server::builder().plain_grpc_like_tonic().add_service(RegisterServer::new(Replica(id)))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn each_call_type() -> Outcome {
    let mut cluster = cluster().await;
    let nodes = cluster.configuration();
    nodes.nodes()[0].tell(V).await?;
    nodes.announce(V).await?;
    assert_eq!(nodes.majority().read(V).await?, V);
    assert_eq!(nodes.sum(stream::iter([V, V])).all().await?.number, 14);
    assert_eq!(nodes.watch(V).send().count().await, 3);
    drop(nodes);
    cluster.finish().await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failover_follows_hints() -> Outcome {
    let mut cluster = cluster().await;
    let nodes = cluster.configuration();
    let hint = |error: &NodeError| error.status()?.message().parse().ok();
    let (replier, value): (NodeId, Value) = nodes.nodes()[0].lead(V).failover_with(&nodes, hint).await?;
    assert_eq!((replier.get(), value), (LEADER, V));
    let error = nodes.nodes()[0].lead(V).failover_with(&nodes, |_| None).await.unwrap_err();
    assert_eq!(error.status().map(Status::code), Some(Code::NotFound));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_new_connection_is_reported() -> Outcome {
    let mut cluster = cluster().await;
    let second = cluster.configuration().only([2]);
    let mut connections = second.new_connections();
    second.wait_connected().await?;
    assert_eq!(connections.next().await, NodeId::new(2));
    cluster.restart(2).await;
    assert_eq!(connections.next().await, NodeId::new(2));
    second.close().await;
    assert_eq!(connections.next().await, None);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn mocks() -> Outcome {
    let mocks = RegisterMock::nodes(1);
    mocks[0].read.answers(|value: Value| Ok(Value { number: value.number + 1 }));
    mocks[0].sum.answers(|values: Vec<Value>| Ok(values[1]));
    assert_eq!(mocks.configuration().read(V).all().await?.number, 8);
    assert_eq!(mocks.configuration().sum(stream::iter([Value::default(), V])).all().await?, V);
    Ok(())
}

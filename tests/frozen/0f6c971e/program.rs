//! Written against release 0f6c971e, for what it has added. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`.
#![allow(deprecated)]

mod simulation;
mod traits;

use std::time::Duration;

use futures_util::StreamExt;
use gorums::call::Clients;
use gorums::error::LeftBehind;
use gorums::server::Updates;
use gorums::testing::{Cluster, TestContext};
use gorums::{Code, Codec, MetadataMap, Prost, Server, ServerContext, Status};
use tokio::sync::watch;

include!("plugin.rs");

type Outcome = Result<(), Box<dyn std::error::Error>>;

const SECOND: Duration = Duration::from_secs(1);
const V: Value = Value { number: 7 };

struct Echo;

impl Register for Echo {
    async fn read(&self, ctx: &ServerContext, value: Value) -> Result<Value, Status> {
        ctx.release();
        match ctx.connection_metadata().get("token") {
            Some(_) => Ok(value),
            None => Err(Status::with_details(Code::NotFound, "no token", b"details".as_slice().into())),
        }
    }

    async fn watch(
        &self,
        _: &ServerContext,
        value: Value,
        mut updates: Updates<Value>,
    ) -> Result<(), Status> {
        updates.send(value).await
    }

    async fn ping(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
        Ok(value)
    }
}

fn token() -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", 1.into());
    metadata
}

#[tokio::test(start_paused = true)]
async fn calls_and_settings() -> Outcome {
    let mut cluster = Cluster::in_memory(3, |_| {
        let server = Server::builder().drop_abandoned_handlers(true).plain_grpc(true);
        server.add_service(RegisterServer::new(Echo))
    })
    .await;
    let (_renew, tokens) = watch::channel(token());
    let nodes = cluster.configure(|builder| builder.metadata_from(tokens).short_pauses(true))?;
    assert_eq!(nodes.majority().read(V).await?, V);
    assert_eq!(nodes.each(|node| node.read(V)).all().await?, V);
    assert_eq!(nodes.nodes()[0].ping(V).await?, V);
    assert_eq!(nodes.nodes()[0].watch(V).send().count().await, 1);

    let strangers = cluster.configuration();
    let error = strangers.nodes()[0].read(V).await.unwrap_err();
    assert_eq!(error.find_source::<LeftBehind>().map(|left| left.waited), None::<Duration>);
    assert_eq!(error.into_forwarded_status().details(), b"details");
    let error = strangers.only([2]).read(V).all().await.unwrap_err();
    assert_eq!(error.into_forwarded_status(2).code(), Code::NotFound);

    let clients = Clients::new([(1, "a")])?.with_client(2, "b")?.without([1]);
    assert_eq!(clients.node_ids().count(), 1);
    assert!(<Prost as Codec<Value>>::DECOMPRESSED_LEN.is_none());
    drop((nodes, strangers));
    cluster.finish().await;
    Ok(())
}

#[tokio::test]
async fn a_handler_without_a_server() -> Outcome {
    let ctx = TestContext::new().with_peer(2).with_timeout(SECOND).with_connection_metadata(token());
    let ctx = ctx.with_metadata(MetadataMap::new());
    assert_eq!(Register::read(&Echo, &ctx, V).await?, V);
    assert!(ctx.is_released() && ctx.grpc().is_none());
    ctx.cancel();
    ctx.cancelled().await;
    Ok(())
}

//! Users check in generated code, so the last release's stubs must work with today's runtime.
//!
//! That release's `protoc-gen-gorums` generated `stubs.rs` from `register.proto`, with `mocks=true`. Do not
//! edit it.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::{TryStreamExt, stream};
use gorums::testing::Cluster;
use gorums::{RequestStream, Requests, Server, ServerContext, Status, Updates};

include!("stubs.rs");

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[derive(Default)]
struct Counter(AtomicU64);

impl Register for Counter {
    async fn get(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
        Ok(Value { number: self.0.load(SeqCst) })
    }

    async fn add(&self, _: &ServerContext, value: Value) {
        self.0.fetch_add(value.number, SeqCst);
    }

    async fn spread(&self, _: &ServerContext, value: Value) {
        self.0.fetch_add(value.number, SeqCst);
    }

    async fn read(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
        Ok(Value { number: self.0.load(SeqCst) })
    }

    async fn follow(&self, _: &ServerContext, value: Value, mut out: Updates<Value>) -> Result<(), Status> {
        out.send(value).await
    }

    async fn count(&self, _: &ServerContext, values: Requests<Value>) -> Result<Value, Status> {
        let values: Vec<_> = values.into_stream().try_collect().await?;
        Ok(Value { number: values.len() as u64 })
    }

    async fn sum(&self, _: &ServerContext, values: Requests<Value>) -> Result<Value, Status> {
        let values: Vec<_> = values.into_stream().try_collect().await?;
        Ok(Value { number: values.iter().map(|value| value.number).sum() })
    }
}

async fn cluster() -> Cluster {
    Cluster::in_memory(3, |_| Server::builder().add_service(RegisterServer::new(Counter::default()))).await
}

fn three_and_four() -> impl RequestStream<Value> {
    stream::iter([3, 4].map(|number| Value { number }))
}

#[tokio::test(start_paused = true)]
async fn calls_see_earlier_one_way_messages() -> Outcome {
    let mut cluster = cluster().await;
    let nodes = cluster.configuration();

    nodes.spread(Value { number: 1 }).await?;
    assert_eq!(nodes.read(()).majority().await?.number, 1);
    assert_eq!(nodes.all().read(()).await?.number, 1);

    let node = &nodes.nodes()[0];
    node.add(Value { number: 2 }).await?;
    assert_eq!(node.get(()).await?.number, 3);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn streams_and_uploads_deliver_their_messages() -> Outcome {
    let mut cluster = cluster().await;
    let nodes = cluster.configuration();

    let mut updates = nodes.follow(Value { number: 5 }).send();
    assert_eq!(updates.next().await.ok_or("no update")?.result?.number, 5);

    assert_eq!(nodes.nodes()[0].count(three_and_four()).await?.number, 2);
    assert_eq!(nodes.sum(three_and_four()).majority().await?.number, 7);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn mocks_answer_calls() -> Outcome {
    let mocks = RegisterMock::nodes(1);
    mocks[0].read.answers(|()| Ok(Value { number: 9 }));

    assert_eq!(mocks.configuration().read(()).all().await?.number, 9);
    Ok(())
}

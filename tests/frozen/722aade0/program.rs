//! Written against release 722aade0, for what it has added. Do not adapt it: if it fails, gorums has broken its users.
//!
//! `plugin.rs` is what `protoc-gen-gorums` of that release made of `register.proto`, with `enable_type_names=true`.
#![allow(deprecated)]

use std::future::pending;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use gorums::testing::Cluster;
use gorums::testing::sim::Simulation;
use gorums::{Code, NodeId, Requests, Retry, Server, ServerContext, Status};
use tokio::time::Instant;

include!("plugin.rs");

type Outcome = Result<(), Box<dyn std::error::Error>>;

const V: Value = Value { number: 7 };

/// Node 3 becomes the leader at `elected`.
struct Replica {
    id: NodeId,
    elected: Instant,
}

impl Register for Replica {
    async fn square(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
        Ok(Value { number: value.number * value.number })
    }

    async fn lead(&self, _: &ServerContext, value: Value) -> Result<Value, Status> {
        let leads = self.id == 3 && Instant::now() >= self.elected;
        if leads { Ok(value) } else { Err(Status::failed_precondition("not the leader")) }
    }

    async fn sum(&self, _: &ServerContext, mut values: Requests<Value>) -> Result<Value, Status> {
        let mut number = 0;
        while let Some(value) = values.message().await? {
            number += value.number;
        }
        Ok(Value { number })
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self { number }
    }
}

#[gorums::service]
trait Hasher {
    #[quorumcall(parallel)]
    async fn double(&self, number: u64) -> Result<u64, Status> {
        Ok(2 * number)
    }
}

impl Hasher for () {}

async fn cluster() -> Cluster {
    let elected = Instant::now() + Duration::from_secs(1);
    Cluster::in_memory(3, move |id| {
        let server = Server::builder().add_service(HasherServer::new(()));
        server.add_service(RegisterServer::new(Replica { id, elected }))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn parallel_methods() -> Outcome {
    let mut cluster = cluster().await;
    let nodes = cluster.configuration();
    assert_eq!(nodes.all().square(V).await?.number, 49);
    assert_eq!(nodes.double(7).majority().await?, 14);
    assert_eq!(<Value as prost::Name>::NAME, "Value");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_failover_with_rounds_outlasts_an_election() -> Outcome {
    let mut cluster = cluster().await;
    let nodes = cluster.configuration();
    let error = nodes.nodes()[0].lead(V).failover(&nodes).await.unwrap_err();
    let codes: Vec<_> = error.earlier_errors().iter().map(|error| error.status().map(Status::code)).collect();
    assert_eq!(codes, [Some(Code::FailedPrecondition); 2]);
    assert_eq!(nodes.nodes()[0].lead(V).failover(&nodes).retry(Retry::until_deadline().rounds()).await?, V);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_type_of_a_chunk_is_inferred_from_its_method() -> Outcome {
    let mut cluster = cluster().await;
    let chunks = stream::iter([3_u64, 4]).map(|number| Ok::<_, Status>(number.into()));
    assert_eq!(cluster.configuration().sum(chunks).all().await?, V);
    Ok(())
}

#[test]
fn a_realistic_disk_keeps_what_was_synced() {
    Simulation::new().realistic_disks().fixed_seeds(1..3).run(async |sim| {
        let host = sim.node(1, async |_| pending().await);
        let file = host.file("log");
        file.append(b"entry").unwrap();
        file.sync().await.unwrap();
        host.crash();
        assert_eq!(host.file("log").size().unwrap(), 5);
    });
}

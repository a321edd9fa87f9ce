//! The counting terminals return the newest reply that they counted, if the reply type is `Versioned`.

use std::time::Duration;

use futures_util::stream;
use gorums::testing::Cluster;
use gorums::{Requests, Server, Stage, Status, Updates, Versioned};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Value {
    node: u32,
    version: u64,
}

impl Versioned for Value {
    type Version = u64;

    fn version(&self) -> u64 {
        self.version
    }
}

trait Message: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {}

impl Message for Value {}

#[gorums::service(codec = "postcard")]
trait Register {
    #[quorumcall]
    async fn read(&self) -> Result<Value, Status>;
    #[quorumcall]
    async fn find(&self) -> Result<Option<Value>, Status>;
    #[quorumcall]
    async fn unversioned(&self) -> Result<u32, Status>;
    #[quorumcall(stream)]
    async fn watch(&self, updates: Updates<Value>) -> Result<(), Status>;
    #[quorumcall(upload)]
    async fn restore(&self, chunks: Requests<u8>) -> Result<Value, Status>;
}

#[gorums::service(codec = "postcard")]
trait Generic<B: Message + Versioned, U: Message> {
    #[quorumcall]
    async fn bounded(&self) -> Result<B, Status>;
    #[quorumcall]
    async fn unbounded(&self) -> Result<U, Status>;
}

/// A node that replies after as many milliseconds as its id.
struct Replica(Value);

impl Register for Replica {
    async fn read(&self) -> Result<Value, Status> {
        sleep(Duration::from_millis(self.0.node.into())).await;
        Ok(self.0.clone())
    }

    async fn find(&self) -> Result<Option<Value>, Status> {
        Ok(Some(self.read().await?).filter(|value| value.version > 0))
    }

    async fn unversioned(&self) -> Result<u32, Status> {
        Ok(self.read().await?.node)
    }

    async fn watch(&self, mut updates: Updates<Value>) -> Result<(), Status> {
        updates.send(self.read().await?).await
    }

    async fn restore(&self, mut chunks: Requests<u8>) -> Result<Value, Status> {
        while chunks.message().await?.is_some() {}
        self.read().await
    }
}

impl Generic<Value, Value> for Replica {
    async fn bounded(&self) -> Result<Value, Status> {
        self.read().await
    }

    async fn unbounded(&self) -> Result<Value, Status> {
        self.read().await
    }
}

/// Starts one node per version. The nodes reply in this order.
async fn cluster(versions: &'static [u64]) -> Cluster {
    Cluster::in_memory(versions.len() as u32, move |id| {
        let replica = || Replica(Value { node: id.get(), version: versions[id.get() as usize - 1] });
        Server::builder()
            .add_service(RegisterServer::new(replica()))
            .add_service(GenericServer::new(replica()))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn counting_terminals_return_newest_counted_reply() {
    let mut cluster = cluster(&[0, 7, 7, 9, 8]).await;
    let nodes = cluster.configuration();

    assert_eq!(nodes.read().first().await.unwrap().node, 1);
    assert_eq!(nodes.read().majority().await.unwrap().node, 2, "the first reply wins a tie");
    assert_eq!(nodes.read().threshold(4).await.unwrap().node, 4);
    assert_eq!(nodes.read().all().await.unwrap().node, 4);
    assert_eq!(nodes.read().first().grace(Duration::from_secs(1)).await.unwrap().node, 4);
    assert_eq!(nodes.find().majority().await.unwrap().unwrap().node, 2);
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_quorum_call_returns_newest_reply() {
    let mut cluster = cluster(&[0, 7, 3]).await;
    let nodes = cluster.configuration();

    assert_eq!(nodes.all().read().await.unwrap().version, 7);
    assert_eq!(nodes.majority().read().with_stragglers().await.unwrap().0.version, 7);
    assert_eq!(nodes.read().send().all().await.unwrap().version, 7);
    assert_eq!(nodes.read().staged(Stage::balanced()).all().await.unwrap().version, 7);
    assert_eq!(nodes.read().correctable(3).done().await.unwrap().version, 7);
    assert_eq!(nodes.watch().send().all().await.unwrap().version, 7);
    assert_eq!(nodes.restore(stream::iter([1])).all().await.unwrap().version, 7);
    assert_eq!(nodes.bounded::<Value>().all().await.unwrap().version, 7);
}

#[tokio::test(start_paused = true)]
async fn reply_without_known_version_is_chosen_by_arrival() {
    let mut cluster = cluster(&[0, 7, 3]).await;
    let nodes = cluster.configuration();

    assert_eq!(nodes.unversioned().all().await.unwrap(), 1);
    assert_eq!(*nodes.unversioned().correctable(3).done().await.unwrap(), 3);
    assert_eq!(nodes.unbounded::<Value>().all().await.unwrap().node, 1);
    assert_eq!(nodes.unbounded::<Value>().newest().await.unwrap().node, 2);
}

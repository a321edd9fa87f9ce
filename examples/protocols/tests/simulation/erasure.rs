//! Checks that the store is linearizable, that its object can always be reconstructed, and that old versions
//! are deleted.

use std::error::Error;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream;
use gorums::testing::sim::{self, Nemesis, Sim, Simulation, Workload, elapsed, reached};
use gorums::{Requests, Server, Status};
use protocols::erasure::{Chunk, Client, Fetched, Node, Shards, ShardsServer, Version, Versions};
use tokio::time::sleep;

use crate::abd::{Op, Register};
use crate::{HEALED, MS, RECOVERY, RECOVERY_TIME, impatient, maybe_cancel, pause};

const NODES: usize = 5;
const DATA_SHARDS: usize = 3;
const NAME: &str = "object";

const WRITTEN: &str = "a write succeeded during the faults";
const READ: &str = "a read succeeded during the faults";
const CANCELLED: &str = "a caller gave up";
const COMPETING: &str = "a node had two uncommitted versions";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    /// A node replaces its shards at the end of each upload.
    OverwriteInPlace,
}

#[test]
fn overwrites_never_destroy_an_object() {
    let simulation = Simulation::new().explore().seeds(5).must_reach([WRITTEN, READ, CANCELLED, COMPETING]);
    simulation.run(async |sim| script(sim, None).await);
}

pub async fn script(sim: Sim, bug: Option<Bug>) {
    let drives: [Drive; NODES] =
        std::array::from_fn(|_| Drive { node: Node::for_new_store(), bug, replaced: Arc::default() });
    for (id, drive) in (1..).zip(drives.clone()) {
        sim.node(id, async move |host| {
            host.serve(Server::builder().add_service(ShardsServer::new(drive.clone()))).await
        });
    }

    let workload = Workload::<Register>::new().read(|_| Op::Read).write(Op::Write);
    let workload = workload.nemesis(Nemesis::during(HEALED).crash_clients()).tolerates(1);
    let clients = sim.workload(workload, async |user| {
        let nodes = impatient(user.host().configuration()).connect_lazy()?;
        let client = Client::new(nodes, DATA_SHARDS)?;
        tokio::select! {
            biased;
            result = user.run(async |op| execute(&client, op).await) => result,
            () = keep_repairing(&client) => unreachable!(),
        }
    });
    let invariant = async {
        loop {
            assert_recoverable(&versions(&drives).await);
            sleep(100 * MS).await;
        }
    };
    tokio::select! { biased; _ = clients => {}, () = invariant => {} }

    sim.client("last writer", async |host| {
        // Let the abandoned writes arrive first.
        sleep(HEALED).await;
        let client = Client::new(host.configuration().connect().await?, DATA_SHARDS)?;
        for _ in 0..2 {
            client.write(NAME, Bytes::new()).await?;
        }
        assert_eq!(client.read(NAME).await?, Some(Vec::new()));
        sleep(HEALED).await;
        Ok(())
    });
    sim.join_clients().await;
    RECOVERY
        .until("each node has only the committed version", async || {
            versions(&drives).await.iter().all(|node| node.stored == Vec::from_iter(node.committed))
        })
        .await;
}

/// Runs repairs that race with the writes and with one another. They must not change the object.
async fn keep_repairing(client: &Client) {
    loop {
        pause(400).await;
        maybe_cancel(60, client.repair(NAME, RECOVERY_TIME)).await;
    }
}

async fn execute(client: &Client, op: Op) -> Result<u64, Box<dyn Error>> {
    let operation = async {
        match op {
            Op::Read => read(client).await,
            Op::Write(value) => write(client, value).await,
        }
    };
    let Some(result) = maybe_cancel(60, operation).await else {
        reached(CANCELLED);
        return Err("the caller gave up".into());
    };
    result
}

async fn write(client: &Client, value: u64) -> Result<u64, Box<dyn Error>> {
    let stripes = stripes(value).into_iter().map(|stripe| Ok(stripe.into()));
    client.write_stream(NAME, stream::iter(stripes), RECOVERY_TIME).await?;

    sim::count(WRITTEN, u64::from(elapsed() < HEALED));
    Ok(value)
}

async fn read(client: &Client) -> Result<u64, Box<dyn Error>> {
    let Some(data) = client.read(NAME).await? else {
        return Ok(0);
    };
    let value = u64::from_le_bytes(data[..8].try_into()?);
    assert!(data == stripes(value).concat(), "the object with value {value} is corrupt");

    sim::count(READ, u64::from(elapsed() < HEALED));
    Ok(value)
}

/// Returns an object of one to three stripes, whose length and shards all depend on `value`.
fn stripes(value: u64) -> Vec<Vec<u8>> {
    let stripe = |number: u64| {
        (0..20 + value % 7).flat_map(|word| (value + (number + word) * value).to_le_bytes()).collect()
    };
    (0..=value % 3).map(stripe).collect()
}

async fn versions(drives: &[Drive]) -> Vec<Versions> {
    let mut versions = Vec::new();
    for drive in drives {
        versions.push(drive.versions(NAME.into()).await.unwrap());
    }
    versions
}

/// Checks that the committed version, or a newer one, still has enough shards.
fn assert_recoverable(nodes: &[Versions]) {
    let Some(committed) = nodes.iter().filter_map(|node| node.committed).max() else {
        return;
    };
    let holders = |version| nodes.iter().filter(|node| node.stored.contains(version)).count();
    let mut candidates = nodes.iter().flat_map(|node| &node.stored).filter(|version| **version >= committed);
    assert!(candidates.any(|version| holders(version) >= DATA_SHARDS), "the object is destroyed: {nodes:?}");

    for node in nodes {
        let uncommitted = node.stored.iter().filter(|version| Some(**version) > node.committed);
        sim::count(COMPETING, u64::from(uncommitted.count() >= 2));
    }
}

/// A node into which a bug can be planted.
#[derive(Clone)]
struct Drive {
    node: Node,
    bug: Option<Bug>,
    /// The versions that the bug has destroyed.
    replaced: Arc<Mutex<Vec<Version>>>,
}

impl Shards for Drive {
    async fn versions(&self, name: String) -> Result<Versions, Status> {
        let mut versions = self.node.versions(name).await?;
        versions.stored.retain(|version| !self.replaced.lock().unwrap().contains(version));
        Ok(versions)
    }

    async fn put(&self, chunks: Requests<Chunk>) -> Result<(), Status> {
        let before = self.versions(NAME.into()).await?;
        self.node.put(chunks).await?;

        if self.bug == Some(Bug::OverwriteInPlace) {
            self.replaced.lock().unwrap().extend(before.stored);
        }
        Ok(())
    }

    async fn commit(&self, name: String, version: Version) -> Result<(), Status> {
        self.node.commit(name, version).await
    }

    async fn fetch(&self, name: String, version: Version, stripe: usize) -> Result<Fetched, Status> {
        let fetched = self.node.fetch(name, version, stripe).await?;
        let is_replaced = self.replaced.lock().unwrap().contains(&version);
        Ok(if is_replaced && matches!(fetched, Fetched::Found { .. }) { Fetched::Missing } else { fetched })
    }
}

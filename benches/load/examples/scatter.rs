//! Uploads a 256 MiB object as 4+2 shards to six nodes, and compares that with a plain upload of the same
//! number of bytes per node. All options have their default values, and the nodes run in this process. The
//! shards are precomputed, so the cost of erasure coding is not included.
//!
//! `cargo run --release -p gorums-bench --example scatter`
#![allow(clippy::print_stdout, clippy::cast_precision_loss, reason = "it prints rounded rates")]

use std::future::ready;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use gorums::call::{RequestStream, scatter};
use gorums::{Configuration, Requests, Server, Status};

const NODES: u8 = 6;
/// Each of the four data shards is a quarter of the object.
const BYTES_PER_NODE: usize = 64 << 20;
/// The number of rounds. Each round runs both kinds of upload, so that changes in the machine's speed affect
/// them equally.
const ROUNDS: usize = 21;

#[gorums::service]
trait Shards {
    #[quorumcall(upload)]
    async fn put(&self, shards: Requests<Bytes>) -> Result<u64, Status> {
        shards.into_stream().try_fold(0, |size, shard| ready(Ok(size + shard.len() as u64))).await
    }
}

impl Shards for () {}

#[tokio::main]
async fn main() -> Result<()> {
    tokio::spawn(measure()).await?
}

async fn measure() -> Result<()> {
    let mut addresses = Vec::new();
    for _ in 0..NODES {
        let server = Server::builder().add_service(ShardsServer::new(())).bind("127.0.0.1:0").await?;
        addresses.push(server.local_addr());
        tokio::spawn(server.serve());
    }
    let nodes = Configuration::builder().nodes(addresses).connect().await?;

    for shard_kib in [64, 256, 1024] {
        let stripe: Vec<Bytes> = (0..NODES).map(|index| vec![index; shard_kib << 10].into()).collect();
        let count = BYTES_PER_NODE / (shard_kib << 10);

        let mut plain = Vec::new();
        let mut scattered = Vec::new();
        for _ in 0..ROUNDS {
            plain.push(time(&nodes, stream::repeat(stripe[0].clone()).take(count)).await?);
            scattered.push(time(&nodes, scatter(stream::repeat(stripe.clone()).take(count))).await?);
        }

        let plain = median_rate(plain);
        let scattered = median_rate(scattered);
        println!(
            "chunks of {shard_kib} KiB: scatter {scattered:.0} MiB/s per node, plain {plain:.0} MiB/s, ratio {:.2}",
            scattered / plain
        );
    }
    Ok(())
}

async fn time(nodes: &Configuration, chunks: impl RequestStream<Bytes>) -> Result<Duration> {
    let start = Instant::now();
    let size = nodes.put(chunks).no_timeout().all().await?;
    ensure!(size == BYTES_PER_NODE as u64, "unexpected transfer size: {size} bytes");
    Ok(start.elapsed())
}

/// Returns the median throughput, in MiB/s per node.
fn median_rate(mut times: Vec<Duration>) -> f64 {
    times.sort();
    (BYTES_PER_NODE >> 20) as f64 / times[times.len() / 2].as_secs_f64()
}

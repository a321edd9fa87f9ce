//! Measures streaming to three nodes and from one node, with gorums and with tonic. Each node is a separate
//! process, and all options have their default values.
//!
//! Prints the throughput, and how much each process's peak memory grew with gorums (Linux only). Fails if a
//! process grows by 64 MiB or more, or if gorums reaches less than 80% of tonic's throughput.
//!
//! `cargo run --release -p gorums-bench --example bulk -- --mib 10240`
#![allow(clippy::print_stdout, clippy::cast_precision_loss)]

use std::io::{BufRead, BufReader, stdin};
use std::process::{self, Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Parser;
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use gorums::{Configuration, Requests, Server, ServerContext, Status, Updates};
use tokio::net::TcpListener;
use tonic::transport::{Endpoint, server::TcpIncoming};
use tonic::{Request, Response, Streaming};

#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Bulk.rs"));
}

use generated::bulk_client::BulkClient;
use generated::bulk_server::{Bulk, BulkServer};

#[derive(Parser)]
struct Args {
    /// The size of each stream, in MiB.
    #[arg(long, default_value_t = 10_240)]
    mib: u64,
    /// The size of a message, in KiB.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..4096))]
    chunk_kib: u64,
    #[arg(long, hide = true)]
    serve: bool,
}

#[gorums::service]
trait Blobs {
    #[quorumcall(upload)]
    async fn store(&self, ctx: &ServerContext, chunks: Requests<Bytes>) -> Result<u64, Status>;

    #[quorumcall(stream)]
    async fn load(&self, ctx: &ServerContext, request: (), updates: Updates<Bytes>) -> Result<(), Status>;
}

#[derive(Clone)]
struct Blob {
    chunk: Bytes,
    count: usize,
}

impl Blob {
    fn chunks(&self) -> impl Stream<Item = Bytes> + use<> {
        stream::repeat(self.chunk.clone()).take(self.count)
    }

    /// Runs `transfer`, which returns the number of bytes received, and returns its throughput in MiB/s.
    async fn rate(&self, transfer: impl Future<Output = Result<u64>>) -> Result<f64> {
        let start = Instant::now();
        let size = transfer.await?;
        ensure!(size == (self.chunk.len() * self.count) as u64, "unexpected transfer size: {size} bytes");
        Ok(size as f64 / f64::from(1 << 20) / start.elapsed().as_secs_f64())
    }
}

async fn size<E>(chunks: impl Stream<Item = Result<Bytes, E>>) -> Result<u64, E> {
    chunks.try_fold(0, |size, chunk| std::future::ready(Ok(size + chunk.len() as u64))).await
}

impl Blobs for Blob {
    async fn store(&self, _: &ServerContext, chunks: Requests<Bytes>) -> Result<u64, Status> {
        size(chunks.into_stream()).await
    }

    async fn load(&self, _: &ServerContext, (): (), mut updates: Updates<Bytes>) -> Result<(), Status> {
        for _ in 0..self.count {
            updates.send(self.chunk.clone()).await?;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Bulk for Blob {
    type LoadStream = BoxStream<'static, Result<Bytes, Status>>;

    async fn store(&self, chunks: Request<Streaming<Bytes>>) -> Result<Response<u64>, Status> {
        size(chunks.into_inner()).await.map(Response::new)
    }

    async fn load(&self, _: Request<u64>) -> Result<Response<Self::LoadStream>, Status> {
        Ok(Response::new(self.chunks().map(Ok).boxed()))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let blob = Blob {
        chunk: vec![7; (args.chunk_kib << 10) as usize].into(),
        count: ((args.mib << 10) / args.chunk_kib) as usize,
    };
    if args.serve { serve(blob).await } else { tokio::spawn(measure(blob)).await? }
}

/// Serves until the parent process closes stdin.
async fn serve(blob: Blob) -> Result<()> {
    let ours = Server::builder().add_service(BlobsServer::new(blob.clone())).bind("127.0.0.1:0").await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{} {}", ours.local_addr(), listener.local_addr()?);

    tokio::spawn(ours.serve());

    let theirs = tonic::transport::Server::builder().add_service(BulkServer::new(blob));
    tokio::spawn(theirs.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));

    tokio::task::spawn_blocking(|| stdin().read_line(&mut String::new())).await??;
    Ok(())
}

async fn measure(blob: Blob) -> Result<()> {
    let mut children = Vec::new();
    let mut addresses = Vec::new();
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(std::env::args_os().skip(1)).arg("--serve").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;

        // The child prints the addresses of its gorums server and its tonic server.
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("cannot read the node's stdout")?).read_line(&mut line)?;
        let (ours, theirs) = line.trim().split_once(' ').context("a node failed to start")?;

        addresses.push(ours.to_owned());
        clients.push(BulkClient::new(Endpoint::from_shared(format!("http://{theirs}"))?.connect().await?));
        children.push(child);
    }

    let nodes = Configuration::builder().nodes(addresses).connect().await?;
    let processes: Vec<_> = children.iter().map(Child::id).chain([process::id()]).collect();
    let before: Vec<_> = processes.iter().copied().map(peak_kib).collect();

    let up = blob.rate(async { Ok(nodes.store(blob.chunks()).no_timeout().all().await?) }).await?;
    let load = nodes.nodes()[0].load(()).no_timeout();
    let down = blob.rate(async { Ok(size(load.send().map(|reply| reply.result)).await?) }).await?;

    let grown = processes
        .into_iter()
        .zip(before)
        .map(|(id, before)| Some(peak_kib(id)?.saturating_sub(before?) >> 10));
    let grown: Vec<_> = grown.flatten().collect();
    println!("growth of the three nodes and the caller: {grown:?} MiB");

    let mut stores = Vec::new();
    for client in &mut clients {
        stores.push(client.store(blob.chunks()));
    }
    let tonic_up = blob.rate(async { Ok(*try_join_all(stores).await?[0].get_ref()) }).await?;
    let tonic_down = blob.rate(async { Ok(size(clients[0].load(0).await?.into_inner()).await?) }).await?;

    for (name, ours, theirs) in [("to three nodes", up, tonic_up), ("from one node", down, tonic_down)] {
        println!("{name}: gorums {ours:.0} MiB/s, tonic {theirs:.0} MiB/s, ratio {:.2}", ours / theirs);
    }

    for mut child in children {
        child.wait()?;
    }

    ensure!(grown.iter().all(|mib| *mib < 64), "a process's memory usage grew by 64 MiB or more");
    ensure!(
        up >= 0.8 * tonic_up && down >= 0.8 * tonic_down,
        "gorums reached less than 80% of tonic's throughput"
    );
    Ok(())
}

fn peak_kib(process: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()
}

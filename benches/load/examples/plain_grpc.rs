//! Measures a tonic client against a tonic server, and against a gorums server that serves plain gRPC, both
//! on its own port and mounted in tonic. Everything runs in one process over loopback. Fails if a gorums
//! server reaches less than 90% of tonic's calls per second.
//!
//! `cargo run --release -p gorums-bench --example plain_grpc`
#![allow(clippy::print_stdout)]

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use clap::Parser;
use futures_util::future::try_join_all;
use gorums::{Server, Status};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response};

#[allow(missing_docs, unreachable_pub, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/bench.Mirror.rs"));
}

use generated::mirror_client::MirrorClient;
use generated::mirror_server;

const MIN_RATIO: f64 = 0.9;
/// Rounds are short, so that a change in the machine's speed affects all servers equally.
const ROUND: Duration = Duration::from_millis(20);

#[derive(Parser)]
struct Args {
    /// How many times each server is measured under each load. The table shows medians.
    #[arg(long, default_value_t = 401, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
}

#[gorums::service(package = "bench")]
trait Mirror {
    async fn reflect(&self, payload: Bytes) -> Result<Bytes, Status>;
}

#[derive(Clone, Copy)]
struct Node {
    awaits: bool,
}

impl Mirror for Node {
    async fn reflect(&self, payload: Bytes) -> Result<Bytes, Status> {
        if self.awaits {
            tokio::task::yield_now().await;
        }
        Ok(payload)
    }
}

#[tonic::async_trait]
impl mirror_server::Mirror for Node {
    async fn reflect(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Status> {
        Mirror::reflect(self, request.into_inner()).await.map(Response::new)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    println!(
        "| in flight | bytes | handler awaits | tonic, calls/s | own port | mounted |\n|---|---|---|---|---|---|"
    );

    let mut runs = Vec::new();
    for load @ (_, _, awaits) in [(1, 16, false), (64, 16, false), (64, 16, true), (8, 64 << 10, false)] {
        let connect = async |address| Endpoint::from_shared(format!("http://{address}"))?.connect().await;
        let addresses = serve(Node { awaits }).await?;
        let channels = try_join_all(addresses.map(connect)).await?;
        runs.push((load, channels, Vec::new()));
    }

    // Interleave the loads as well as the servers. Otherwise, a period in which the machine is slow could
    // skew all rounds of one load.
    for round in 0..usize::from(args.rounds) {
        for ((in_flight, bytes, _), channels, rounds) in &mut runs {
            let payload = Bytes::from(vec![7; *bytes]);
            let mut rates = [0.0; 3];
            for server in (round..round + 3).map(|server| server % 3) {
                rates[server] = calls_per_second(&channels[server], *in_flight, &payload).await?;
            }
            rounds.push([rates[0], rates[1] / rates[0], rates[2] / rates[0]]);
        }
    }

    let mut lowest = f64::INFINITY;
    for ((in_flight, bytes, awaits), _, mut rounds) in runs {
        let [tonic, own, mounted] = [0, 1, 2].map(|column| {
            rounds.sort_by(|a, b| a[column].total_cmp(&b[column]));
            rounds[rounds.len() / 2][column]
        });
        println!("| {in_flight} | {bytes} | {awaits} | {tonic:.0} | {own:.2} | {mounted:.2} |");
        lowest = lowest.min(own).min(mounted);
    }

    ensure!(lowest >= MIN_RATIO, "a gorums server reached only {lowest:.2} times tonic's throughput");
    Ok(())
}

/// Starts a tonic server, a standalone gorums server and a mounted gorums server, and returns their addresses
/// in that order.
async fn serve(node: Node) -> Result<[SocketAddr; 3]> {
    let listen = || TcpIncoming::bind(([127, 0, 0, 1], 0).into()).map(|tcp| tcp.with_nodelay(Some(true)));
    let gorums = || Server::builder().add_service(MirrorServer::new(node)).plain_grpc(true);

    let tonic_listener = listen()?;
    let standalone = gorums().bind("127.0.0.1:0").await?;
    let host_listener = listen()?;
    let addresses = [tonic_listener.local_addr()?, standalone.local_addr(), host_listener.local_addr()?];

    let mut tonic = tonic::transport::Server::builder();
    tokio::spawn(
        tonic.add_service(mirror_server::MirrorServer::new(node)).serve_with_incoming(tonic_listener),
    );
    tokio::spawn(standalone.serve());
    let mounted = gorums().mount()?.plain_service::<MirrorServer<Node>>();
    tokio::spawn(tonic.add_service(mounted).serve_with_incoming(host_listener));
    Ok(addresses)
}

async fn calls_per_second(channel: &Channel, in_flight: usize, payload: &Bytes) -> Result<f64> {
    let start = Instant::now();
    let callers = (0..in_flight).map(|_| {
        let mut client = MirrorClient::new(channel.clone());
        let payload = payload.clone();
        tokio::spawn(async move {
            let mut calls = 0;
            while start.elapsed() < ROUND {
                ensure!(client.reflect(payload.clone()).await?.get_ref().len() == payload.len());
                calls += 1;
            }
            Ok(calls)
        })
    });

    let calls = try_join_all(callers).await?.into_iter().sum::<Result<u32>>()?;
    Ok(f64::from(calls) / start.elapsed().as_secs_f64())
}

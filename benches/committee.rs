//! Benchmarks committees with pinned keys: the throughput that three members sustain while the fourth floods
//! them, and the time that a committee change takes.
#![allow(missing_docs, clippy::print_stdout, clippy::cast_precision_loss)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use gorums::testing::Network;
use gorums::{
    Committee, Configuration, PeerLimits, PrivateKey, PublicKey, Server, ServerContext, Status, System,
};
use tokio::net::TcpListener;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

const MIB: usize = 1 << 20;
const MEMORY_LIMIT: usize = 32 * MIB;
/// The number of calls that an honest member keeps in flight.
const HONEST_CALLS: usize = 8;
/// The number of calls that a flooding member keeps in flight.
const FLOOD_CALLS: usize = 2_000;
/// The size of the messages that the flooding member sends to exhaust the other members' memory.
const BULK: usize = 64 << 10;
/// Long enough for a flood to use up the burst that the limits allow.
const WARM_UP: Duration = Duration::from_millis(1_500);
const MEASURED: Duration = Duration::from_secs(2);
const ROUNDS: usize = 3;
const CHANGES: usize = 51;

#[gorums::service(package = "bench")]
trait Validator {
    #[quorumcall]
    async fn vote(&self, ctx: &ServerContext, round: u64) -> Result<u64, Status>;
    /// Holds on to the request for as long as the caller is connected.
    #[multicast]
    async fn store(&self, ctx: &ServerContext, data: Bytes);
}

struct Signer;

impl Validator for Signer {
    async fn vote(&self, _: &ServerContext, round: u64) -> Result<u64, Status> {
        Ok(round)
    }

    async fn store(&self, ctx: &ServerContext, _data: Bytes) {
        ctx.release();
        ctx.cancelled().await;
    }
}

/// The behaviour of the fourth member.
#[derive(Clone, Copy, Debug)]
enum Fourth {
    Honest,
    FloodsRequests,
    FloodsBytes,
}

fn key(id: u32) -> PrivateKey {
    PrivateKey::ed25519(key_bytes(id))
}

fn key_bytes(id: u32) -> [u8; 32] {
    std::array::from_fn(|index| id.to_le_bytes()[index % 4])
}

fn median<T: Ord>(mut values: Vec<T>) -> T {
    values.sort();
    values.swap_remove(values.len() / 2)
}

/// Starts four members in this process, connected over loopback TCP.
async fn start(limits: Option<PeerLimits>) -> Result<Vec<System>> {
    let mut listeners = Vec::new();
    let mut members = Vec::new();
    for id in 1..=4 {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        members.push((id, listener.local_addr()?, key(id).public_key()));
        listeners.push((id, listener));
    }
    let committee = Committee::new(members)?;

    let mut systems = Vec::new();
    for (id, listener) in listeners {
        let mut builder = System::builder().committee(&committee).key(key(id));
        if id == 4 {
            builder = builder.configuration(Configuration::builder().admission_control(false));
        } else if let Some(limits) = limits {
            builder = builder.server(Server::builder().peer_limits(limits).max_peer_memory(MEMORY_LIMIT));
        }
        systems.push(builder.with_listener(listener)?.add_service(ValidatorServer::new(Signer)).serve());
    }
    Ok(systems)
}

/// Returns the successful calls per second of one honest member, and the peak peer memory that any server
/// reported.
async fn measure(fourth: Fourth, limits: Option<PeerLimits>) -> Result<(u64, usize)> {
    let systems = start(limits).await?;

    let calls = Arc::new(AtomicU64::new(0));
    let mut callers = JoinSet::new();
    for system in &systems {
        // Leave member 4 out of every call, because it might not answer.
        let nodes = system.configuration().without([4]);
        let (behaviour, calls) =
            if system.id() == 4 { (fourth, Arc::default()) } else { (Fourth::Honest, calls.clone()) };
        let in_flight = if let Fourth::FloodsRequests = behaviour { FLOOD_CALLS } else { HONEST_CALLS };
        for _ in 0..in_flight {
            callers.spawn(call(nodes.clone(), behaviour, calls.clone()));
        }
    }
    sleep(WARM_UP).await;

    let start = Instant::now();
    let before = calls.load(Relaxed);
    let mut memory = 0;
    while start.elapsed() < MEASURED {
        sleep(Duration::from_millis(5)).await;
        memory = systems.iter().map(|system| system.server().stats().peer_memory).fold(memory, usize::max);
    }
    let calls_per_member = (calls.load(Relaxed) - before) / 3;
    let rate = calls_per_member * 1_000 / start.elapsed().as_millis() as u64;

    callers.shutdown().await;
    Ok((rate, memory))
}

async fn call(nodes: Configuration, behaviour: Fourth, calls: Arc<AtomicU64>) {
    loop {
        let succeeded = match behaviour {
            Fourth::Honest | Fourth::FloodsRequests => nodes.vote(1).all().await.is_ok(),
            Fourth::FloodsBytes => nodes.store(vec![0; BULK].into()).all().await.is_ok(),
        };
        if succeeded {
            calls.fetch_add(1, Relaxed);
        } else {
            yield_now().await;
        }
    }
}

async fn floods() -> Result<()> {
    // Set the request limit 50% above the rate of an honest member.
    let (honest_rate, _) = measure(Fourth::Honest, None).await?;
    let limits = PeerLimits::new().requests_per_second(honest_rate * 3 / 2).bytes_per_second(8 * MIB as u64);
    println!("{limits:?}, {} MiB of memory", MEMORY_LIMIT / MIB);

    let mut cases = [
        (Fourth::Honest, None),
        (Fourth::FloodsRequests, None),
        (Fourth::Honest, Some(limits)),
        (Fourth::FloodsRequests, Some(limits)),
        (Fourth::FloodsBytes, Some(limits)),
    ]
    .map(|case| (case, Vec::new()));
    for _ in 0..ROUNDS {
        for ((fourth, limits), samples) in &mut cases {
            samples.push(measure(*fourth, *limits).await?);
        }
    }

    let mut undisturbed = honest_rate;
    for ((fourth, limits), samples) in cases {
        let memory = samples.iter().map(|(_, memory)| *memory).fold(0, usize::max) as f64 / MIB as f64;
        let (rate, _) = median(samples);
        if let Fourth::Honest = fourth {
            undisturbed = rate;
        }

        let kept = rate as f64 / undisturbed as f64;
        let limits = if limits.is_some() { "limits" } else { "no limits" };
        println!(
            "{fourth:?}, {limits}: {rate} calls/s, {kept:.2} of the rate, at most {memory:.1} MiB counted"
        );
    }
    Ok(())
}

/// Returns the median time that one member spends in `set_committee` when the new committee replaces
/// `replaced` of the other members. None of the other members are running.
async fn change(size: u32, replaced: u32) -> Result<Duration> {
    let public = |id| if id == 1 { key(id).public_key() } else { PublicKey::ed25519(key_bytes(id)) };
    let committee = |shift| {
        let ids = std::iter::once(1).chain(2 + shift..=size + shift);
        Committee::new(ids.map(|id| (id, format!("node{id}:1"), public(id))))
    };
    let committees = [committee(replaced)?, committee(0)?];

    let silent = |_| std::future::pending::<std::io::Result<tokio::io::Empty>>();
    let dialler = Configuration::builder().connector(silent).connect_timeout(Duration::MAX);
    let builder = System::builder().committee(&committees[1]).key(key(1)).configuration(dialler);
    let network = Network::new();
    let mut system = builder.with_incoming(network.listen("node1:1"))?.serve();

    let mut times = Vec::new();
    for next in committees.iter().cycle().take(CHANGES) {
        sleep(Duration::from_millis(20)).await;
        let start = Instant::now();
        system.set_committee(next)?;
        times.push(start.elapsed());
    }
    Ok(median(times))
}

async fn changes() -> Result<()> {
    for (name, of_100, of_1000) in [("one member", 1, 1), ("a tenth", 10, 100), ("all others", 99, 999)] {
        let small = change(100, of_100).await?;
        let large = change(1_000, of_1000).await?;
        println!(
            "replacing {name}: {small:.1?} of 100, {large:.1?} of 1,000: {:.1} times",
            large.div_duration_f64(small)
        );
    }
    Ok(())
}

fn main() -> Result<()> {
    // Only `cargo bench` passes `--bench`, so `cargo test --benches` skips this minute-long run.
    if std::env::args().any(|argument| argument == "--bench") {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(changes())?;
        tokio::runtime::Runtime::new()?.block_on(floods())?;
    }
    Ok(())
}

//! Benchmarks how fast virtual time passes in a simulation. Throughput is in simulated seconds per real
//! second, on one core.
#![allow(missing_docs)]

use std::time::Duration;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use gorums::testing::sim::{self, Nemesis, Sim, Simulation};
use gorums::{Server, ServerContext, Status};

/// The virtual duration of one run.
const LENGTH: Duration = Duration::from_secs(10);
/// Each iteration runs this many seeds in sequence, because the faults of a single seed would not be
/// representative.
const SEEDS: u64 = 10;

#[gorums::service(package = "bench")]
trait Echo {
    #[quorumcall]
    async fn echo(&self, ctx: &ServerContext, number: u64) -> Result<u64, Status>;
}

struct Mirror;

impl Echo for Mirror {
    async fn echo(&self, _: &ServerContext, number: u64) -> Result<u64, Status> {
        Ok(number)
    }
}

/// Runs three clients that make majority calls under every kind of fault, sleeping for `pause` between calls.
async fn script(sim: Sim, nodes: u32, pause: Duration) {
    for id in 1..=nodes {
        sim.node(id, async |host| host.serve(Server::builder().add_service(EchoServer::new(Mirror))).await);
    }

    for name in ["alice", "bob", "carol"] {
        sim.client(name, async move |host| {
            let nodes = host.configuration().connect_lazy()?;
            while sim::elapsed() < LENGTH {
                let _ = nodes.echo(1).timeout(LENGTH.saturating_sub(sim::elapsed())).majority().await;
                tokio::time::sleep(pause).await;
            }
            Ok(())
        });
    }

    sim.nemesis(Nemesis::during(LENGTH)).await;
}

fn simulation(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("simulated seconds");
    group.sample_size(10).throughput(Throughput::Elements(SEEDS * LENGTH.as_secs()));

    for (nodes, pause) in [(3, 10), (9, 10), (3, 1_000)] {
        let pause = Duration::from_millis(pause);
        let run = |seed| {
            Simulation::new()
                .fixed_seeds(seed..seed + 1)
                .run(async move |sim| script(sim, nodes, pause).await)
        };
        group.bench_function(format!("{nodes} nodes, pauses of {pause:?}"), |bencher| {
            bencher.iter(|| (1..=SEEDS).map(run).for_each(drop));
        });
    }
    group.finish();
}

criterion_group!(benches, simulation);
criterion_main!(benches);

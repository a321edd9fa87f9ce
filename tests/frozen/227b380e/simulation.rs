//! An exploring sweep, and a check that hosts agree.

use std::time::Duration;

use gorums::Server;
use gorums::testing::sim::{self, Model, Nemesis, Sim, Simulation, Workload};

use crate::from_the_plugin::{Disk, ReplicaClient, ReplicaServer};

/// A register that nobody writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Zero;

impl Model for Zero {
    type Op = ();
    type Output = u64;

    fn apply(&mut self, (): &()) -> u64 {
        0
    }
}

/// Reads from three nodes, each of which reports the value that `reported` returns for its id.
async fn read_from_nodes(sim: Sim, reported: fn(u32) -> u32) {
    for id in 1..=3 {
        sim.node(id, async move |host| {
            sim::agree("initial value", reported(id));
            host.serve(Server::builder().add_service(ReplicaServer::new(Disk(Some(0))))).await
        });
    }

    let nemesis = Nemesis::during(Duration::from_secs(1));
    let workload = Workload::<Zero>::new().read(|_| ()).clients(2).nemesis(nemesis);
    sim.workload(workload, async |client| {
        let nodes = client.host().configuration().connect_lazy()?;
        client.run(async |()| -> sim::Result<_> { Ok(nodes.read(()).majority().await?.number) }).await
    })
    .await;
}

#[test]
fn exploration_accepts_a_correct_service() {
    let report =
        Simulation::new().fixed_seeds(1..3).explore().run(async |sim| read_from_nodes(sim, |_| 0).await);

    assert_eq!(report.seeds(), 2);
}

#[test]
#[should_panic(expected = "initial value")]
fn hosts_that_disagree_fail_the_simulation() {
    Simulation::new().fixed_seeds(1..2).run(async |sim| read_from_nodes(sim, |id| id).await);
}

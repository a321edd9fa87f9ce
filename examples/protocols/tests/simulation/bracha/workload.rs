//! Checks that broadcasts are delivered while one of four nodes is down or runs as twins.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use gorums::Status;
use gorums::quorum::matching;
use gorums::testing::sim::{self, Host, Model, Nemesis, Simulation, Workload};
use protocols::bracha::{BroadcastServer, Memory, Message, Node};
use tokio::sync::{Notify, mpsc};

use super::LIAR;
use crate::{HEALED, MS};

#[test]
fn broadcast_tolerates_one_failed_node_of_four() {
    Simulation::new().seeds(2).run(async |sim| {
        for id in 1..=LIAR {
            let disks = <[Arc<Disk>; 2]>::default();
            let program = async move |host: Host| serve(&host, &disks[usize::from(host.is_twin())]).await;
            if id == LIAR && sim.seed().is_multiple_of(2) {
                sim.twins(id, program);
            } else {
                sim.node(id, program);
            }
        }

        let workload = Workload::<Identity>::new().write(|number| number).clients(1);
        sim.workload(workload.nemesis(Nemesis::during(HEALED / 2)).tolerates(1), async |client| {
            let nodes = client.host().configuration().timeout(500 * MS).connect_lazy()?;
            let broadcast = async |value| -> sim::Result<u64> {
                let origin = &nodes.nodes()[sim::random(..u64::from(LIAR)) as usize];
                origin.submit(value).await?;

                let deliveries = nodes.delivered(value).decide(matching(3)).await?;
                Ok(deliveries[0].1)
            };
            client.run(broadcast).await
        })
        .await;
    });
}

/// A model in which each broadcast delivers the value that was submitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Identity;

impl Model for Identity {
    type Op = u64;
    type Output = u64;

    fn apply(&mut self, value: &u64) -> u64 {
        *value
    }
}

#[gorums::service(codec = "postcard")]
trait Frontend {
    /// Starts a broadcast, and returns its number.
    async fn submit(&self, value: u64) -> Result<u64, Status>;

    /// Waits until this node has delivered `value`, and returns it.
    #[quorumcall(idempotent, concurrent)]
    async fn delivered(&self, value: u64) -> Result<u64, Status>;
}

#[derive(Default)]
struct Disk {
    memory: Memory,
    delivered: Mutex<BTreeSet<u64>>,
    changed: Notify,
}

struct Member {
    node: Node,
    disk: Arc<Disk>,
}

impl Frontend for Member {
    async fn submit(&self, value: u64) -> Result<u64, Status> {
        self.node.broadcast(value)
    }

    async fn delivered(&self, value: u64) -> Result<u64, Status> {
        loop {
            let changed = self.disk.changed.notified();
            if let Some(value) = self.disk.delivered.lock().unwrap().get(&value) {
                return Ok(*value);
            }
            changed.await;
        }
    }
}

async fn serve(host: &Host, disk: &Arc<Disk>) -> sim::Result {
    let bound = host.system()?;
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let node = Node::start(bound.id(), bound.configuration().clone(), disk.memory.clone(), sender);

    let member = Member { node: node.clone(), disk: disk.clone() };
    let _system =
        bound.add_service(BroadcastServer::new(node)).add_service(FrontendServer::new(member)).serve();

    while let Some(Message { origin, number, value }) = receiver.recv().await {
        sim::agree(("broadcast", origin, number), value);
        disk.delivered.lock().unwrap().insert(value);
        disk.changed.notify_waiters();
    }
    Ok(())
}

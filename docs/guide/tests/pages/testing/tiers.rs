//! Tests a service with two tiers. One storage node and one coordinator may fail, and a client may restart
//! meanwhile.
//!
//! The test fails if you remove the failover from the write, or if the client uses `connect()`, which needs
//! both coordinators.

use std::sync::Arc;

use gorums::testing::sim::{self, Host, Model, Simulation, Workload};
use gorums::{Configuration, Server, Status};
use guide::{Memory, RegisterClient, RegisterServer, value};

/// A number that only grows. Raising it twice is harmless, so clients can fail over.
#[gorums::service(codec = "postcard")]
trait Watermark {
    #[rpc(idempotent, concurrent)]
    async fn raise(&self, mark: u64) -> Result<(), Status>;
    #[rpc(idempotent, concurrent)]
    async fn get(&self) -> Result<u64, Status>;
}

/// Stores the watermark as the version of the storage nodes' register.
struct Coordinator {
    storage: Configuration,
}

impl Watermark for Coordinator {
    async fn raise(&self, mark: u64) -> Result<(), Status> {
        self.storage.write(value("", mark)).majority().await?;
        Ok(())
    }

    async fn get(&self) -> Result<u64, Status> {
        let newest = self.storage.read(()).newest();
        let stored = newest.write_back(|value| self.storage.write(value).majority()).await?;
        Ok(stored.version)
    }
}

#[derive(Clone, Debug)]
enum Op {
    Raise(u64),
    Get,
}

/// The model: the highest mark so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Highest(u64);

impl Model for Highest {
    type Op = Op;
    type Output = Option<u64>;

    fn apply(&mut self, op: &Op) -> Option<u64> {
        match op {
            Op::Raise(mark) => {
                self.0 = self.0.max(*mark);
                None
            }
            Op::Get => Some(self.0),
        }
    }
}

#[test]
fn both_tiers_tolerate_one_failure() {
    Simulation::new().explore().seeds(3).run(async |sim| {
        for id in 1..=3 {
            let memory = Arc::new(Memory::default());
            sim.node(id, async move |host| {
                host.serve(Server::builder().add_service(RegisterServer::from_arc(memory.clone()))).await
            });
        }

        let coordinators = ["coordinator1", "coordinator2"].map(|name| {
            sim.host(name, async |host| {
                let coordinator = Coordinator { storage: host.configuration().connect_lazy()? };
                host.serve(Server::builder().add_service(WatermarkServer::new(coordinator))).await
            })
        });

        let workload = Workload::<Highest>::new()
            .read(|_| Op::Get)
            .write(Op::Raise)
            .tolerates(1)
            .tolerates_among(1, &coordinators)
            .tolerates_client_restarts();

        sim.workload(workload, async move |client| {
            let builder = Configuration::builder().nodes(coordinators.iter().map(Host::address));
            let tier = builder.connector(client.host().clone()).connect_lazy()?;
            let first = &tier.nodes()[0];

            client
                .run(async |op| -> sim::Result<_> {
                    match op {
                        Op::Raise(mark) => {
                            first.raise(mark).failover(&tier).await?;
                            Ok(None)
                        }
                        Op::Get => Ok(Some(first.get().failover(&tier).await?)),
                    }
                })
                .await
        })
        .await;
    });
}

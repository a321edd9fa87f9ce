//! Simulates a rolling upgrade, in which the new version adds an optional argument, as CBOR allows. It needs
//! the `linearizability` and `cbor` features.
//!
//! Keep the old version in a module, or add your last release as a renamed dev-dependency. Each node chooses
//! its version when it starts, and the script restarts the nodes one by one under a workload.
//!
//! Two clients keep the old stubs, so the test covers both directions. The last node is upgraded at 18 s,
//! well after the 12 s of random faults, so outages also hit a mixed cluster. That matters because a majority
//! can hide one node that rejects every request.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::testing::sim::{Model, Simulation, Workload};
use gorums::{Server, Status, quorum};

/// A version number and a value. Both releases use the same disk.
#[derive(Default)]
struct Disk(Mutex<(u64, u64)>);

impl Disk {
    fn store(&self, version: u64, value: u64) -> (u64, u64) {
        let mut stored = self.0.lock().unwrap();
        *stored = (version, value).max(*stored);
        *stored
    }
}

mod old {
    use super::{Disk, Status};

    #[gorums::service(codec = "cbor")]
    pub trait Register {
        /// Stores the value if it is newer, and returns the stored version and value.
        #[quorumcall(idempotent)]
        async fn merge(&self, version: u64, value: u64) -> Result<(u64, u64), Status>;
    }

    impl Register for Disk {
        async fn merge(&self, version: u64, value: u64) -> Result<(u64, u64), Status> {
            Ok(self.store(version, value))
        }
    }
}

#[gorums::service(codec = "cbor")]
trait Register {
    #[quorumcall(idempotent)]
    async fn merge(&self, version: u64, value: u64, writer: Option<u32>) -> Result<(u64, u64), Status>;
}

impl Register for Disk {
    async fn merge(&self, version: u64, value: u64, _writer: Option<u32>) -> Result<(u64, u64), Status> {
        Ok(self.store(version, value))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OneCopy(u64);

impl Model for OneCopy {
    type Op = Option<u64>; // `Some` writes a value, and `None` reads
    type Output = u64;

    fn apply(&mut self, write: &Option<u64>) -> u64 {
        self.0 = write.unwrap_or(self.0);
        self.0
    }
}

#[test]
fn old_and_new_versions_work_together() {
    Simulation::new().seeds(3).run(async |sim| {
        let last_upgraded = Rc::new(Cell::new(0));
        let hosts = [1, 2, 3].map(|id| {
            let disk = Arc::new(Disk::default());
            let last_upgraded = last_upgraded.clone();
            sim.node(id, async move |host| {
                let server = if id <= last_upgraded.get() {
                    Server::builder().add_service(RegisterServer::from_arc(disk.clone()))
                } else {
                    Server::builder().add_service(old::RegisterServer::from_arc(disk.clone()))
                };
                host.serve(server).await
            })
        });

        let upgrade = async {
            for host in &hosts {
                tokio::time::sleep(Duration::from_secs(6)).await;
                last_upgraded.set(host.id().get());
                host.restart();
            }
        };

        let workload = Workload::<OneCopy>::new().read(|_| None).write(Some).tolerates(1);
        let workload = sim.workload(workload, async |client| {
            let nodes = client.host().configuration().connect_lazy()?;
            let merge = async |version, value| {
                let newest = quorum::newest(|stored: &(u64, u64)| *stored);
                match client.id() {
                    // The first two clients are never upgraded.
                    ..=2 => old::RegisterClient::merge(&nodes, version, value).decide(newest).await,
                    id => nodes.merge(version, value, Some(id)).decide(newest).await,
                }
            };

            client
                .run(async |write| {
                    // Merging zeros changes nothing, so this call only reads.
                    let (version, value) = merge(0, 0).await?.value;

                    // A write uses the next version, and a read writes back what it found.
                    let (version, value) = match write {
                        Some(new_value) => (version + 1, new_value),
                        None => (version, value),
                    };
                    merge(version, value).await.map(|_| value)
                })
                .await
        });

        tokio::join!(biased; workload, upgrade);
    });
}

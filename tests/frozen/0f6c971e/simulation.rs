//! The simulator's ready workload, and its files and clocks.

use std::sync::Mutex;

use gorums::testing::sim::{FaultKind, File, Model, Nemesis, Simulation, Workload};
use gorums::{Server, Status};

use crate::SECOND;

#[gorums::service]
trait Cell {
    /// Returns the old value. Zero changes nothing.
    #[quorumcall]
    async fn swap(&self, value: u64) -> Result<u64, Status>;
}

struct OnDisk(Mutex<File>);

impl Cell for OnDisk {
    async fn swap(&self, value: u64) -> Result<u64, Status> {
        let file = self.0.lock().unwrap();
        let old = file.read()?.try_into().map_or(0, u64::from_be_bytes);
        if value != 0 {
            file.replace(&value.to_be_bytes())?;
            file.sync_blocking()?;
        }
        Ok(old)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OneCopy(u64);

impl Model for OneCopy {
    type Op = u64;
    type Output = u64;

    fn apply(&mut self, value: &u64) -> u64 {
        if *value == 0 { self.0 } else { std::mem::replace(&mut self.0, *value) }
    }
}

#[test]
fn a_workload_under_faults() {
    let report = Simulation::new().fixed_seeds(1..2).run(async |sim| {
        sim.node(1, async |host| {
            host.clock().set_offset_ms(5);
            let cell = OnDisk(Mutex::new(host.file("cell")));
            host.serve(Server::builder().add_service(CellServer::new(cell))).await
        });
        let nemesis = Nemesis::during(SECOND).without(FaultKind::Reorder).mostly_bursts().skew_clocks(SECOND);
        let workload = Workload::<OneCopy>::new().clients(2).nemesis(nemesis).recovery_time(30 * SECOND);
        sim.workload(workload.read(|_| 0).write(|number| number + 1), async |client| {
            let nodes = client.host().configuration().connect_lazy()?;
            client.run(async |value| nodes.swap(value).all().await).await
        })
        .await;
    });
    assert_eq!((report.seeds(), report.warnings().len()), (1, 0));
}

//! Checks that the leader-based register is linearizable.
//!
//! To see the test fail, introduce one of these bugs in `replicate`:
//!
//! - Skip `accept` if the batch has only reads. A deposed leader then returns a stale value.
//! - Turn the error from `accept` into `NotLeader`. An overwritten value then comes back, because the client
//!   retries a write that has taken effect. Few seeds show this, so you may need `GORUMS_SEEDS=100`.

use gorums::testing::sim::{Model, Simulation, Workload};
use protocols::leader::{Client, Disk, Error, Op, run};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OneCopy(u64);

impl Model for OneCopy {
    type Op = Op;
    type Output = u64;

    fn apply(&mut self, op: &Op) -> u64 {
        if let Op::Write(value) = op {
            self.0 = *value;
        }
        self.0
    }
}

#[test]
fn register_is_linearizable() {
    Simulation::new().explore().run(async |sim| {
        for id in 1..=3 {
            // The disk survives crashes, unlike anything that `run` creates. All simulated nodes are members
            // of the system that `host.system()` returns.
            let disk = Disk::default();
            sim.node(id, async move |host| run(host.system()?, disk.clone()).await);
        }

        let workload = Workload::<OneCopy>::new().read(|_| Op::Read).write(Op::Write).tolerates(1);
        sim.workload(workload, async |user| {
            let client = Client::new(user.host().configuration().connect_lazy()?);

            // Pass on the call's own error, so that the checker knows whether it is ambiguous.
            let execute = async |op| match client.execute(op).await {
                Ok(value) => Ok(value),
                Err(Error::Call(error)) => Err(error),
                Err(Error::Overloaded) => panic!("only one operation is in flight"),
            };
            user.run(execute).await
        })
        .await;
    });
}

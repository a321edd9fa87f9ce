//! Checks that the ABD register is atomic.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use gorums::Server;
use gorums::testing::sim::{Model, Nemesis, Sim, Simulation, Workload, chance, elapsed, reached};
use protocols::abd::{Client, RegisterServer, Replica, Tagged, Timestamp};

use crate::{HEALED, impatient, pause};

#[derive(Clone, Debug)]
pub enum Op {
    Read,
    Write(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Register(u64);

impl Model for Register {
    type Op = Op;
    type Output = u64;

    fn apply(&mut self, op: &Op) -> u64 {
        if let Op::Write(value) = op {
            self.0 = *value;
        }
        self.0
    }
}

/// The results so far, by timestamp. The timestamps give the order in which the operations took effect
/// (Lynch, "Distributed Algorithms", lemma 13.16).
#[derive(Default)]
struct Timestamps(RefCell<BTreeMap<Timestamp, u64>>);

impl Timestamps {
    fn newest(&self) -> Option<Timestamp> {
        self.0.borrow().keys().next_back().copied()
    }

    /// Records and checks the result of an operation that began when `before` was the newest timestamp.
    fn add(&self, op: &Op, before: Option<Timestamp>, Tagged { timestamp, value }: Tagged) {
        let recorded = *self.0.borrow_mut().entry(timestamp).or_insert(value);
        assert_eq!(recorded, value, "two values share {timestamp:?}");

        let is_same_read = Some(timestamp) == before && matches!(op, Op::Read);
        assert!(Some(timestamp) > before || is_same_read, "{op:?} has {timestamp:?} after {before:?}");
    }
}

#[test]
fn register_is_atomic() {
    Simulation::new().explore().seeds(14).must_reach(["a read", "a write"]).run(async |sim| {
        let history = sim.history::<Register>();
        let timestamps = Rc::new(Timestamps::default());
        add_replicas(&sim);

        for number in 1..=4_u32 {
            let history = history.clone();
            let timestamps = timestamps.clone();
            sim.client(format!("client{number}"), async move |host| {
                let mut client = Client::new(impatient(host.configuration()).connect_lazy()?);
                for value in u64::from(number) * 1_000.. {
                    let op = if chance(0.4) { Op::Write(value) } else { Op::Read };
                    let before = timestamps.newest();
                    let operation = async {
                        let tagged = match op {
                            Op::Read => client.read().await?,
                            Op::Write(_) => Tagged { timestamp: client.write(value).await?, value },
                        };
                        reached(if matches!(op, Op::Read) { "a read" } else { "a write" });
                        timestamps.add(&op, before, tagged.clone());
                        Ok::<_, gorums::QuorumError>(tagged.value)
                    };

                    // Stop at the first success after the faults have ended.
                    if history.record(op.clone(), operation).await.is_ok() && elapsed() > HEALED {
                        break;
                    }
                    pause(60).await;
                }
                Ok(())
            });
        }

        sim.nemesis(Nemesis::during(HEALED)).await;
    });
}

#[test]
fn register_tolerates_one_failed_node() {
    Simulation::new().seeds(3).run(async |sim| {
        add_replicas(&sim);

        let workload = Workload::<Register>::new().read(|_| Op::Read).write(Op::Write);
        sim.workload(workload.nemesis(Nemesis::during(HEALED).crash_clients()).tolerates(1), async |user| {
            let mut client = Client::new(user.host().configuration().connect_lazy()?);
            let execute = async |op| match op {
                Op::Read => client.read().await.map(|read| read.value),
                Op::Write(value) => client.write(value).await.map(|_| value),
            };
            user.run(execute).await
        })
        .await;
    });
}

fn add_replicas(sim: &Sim) {
    for id in 1..=3 {
        let replica = Replica::default();
        sim.node(id, async move |host| {
            host.serve(Server::builder().add_service(RegisterServer::new(replica.clone()))).await
        });
    }
}

//! A replicated register with planted bugs that the simulator must find.

use std::sync::{Arc, Mutex};

use gorums::testing::sim::{self, FaultKind, Host, Model, Nemesis, Sim, Simulation};
use gorums::{Configuration, QuorumError, Server, ServerContext, Status, Versioned};
use tokio::time::sleep;

use crate::{MS, SECOND};

#[derive(Clone, PartialEq, prost::Message)]
pub struct Value {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
}

impl Versioned for Value {
    type Version = (u64, u64);

    fn version(&self) -> (u64, u64) {
        (self.version, self.number)
    }
}

#[gorums_macros::service(package = "test")]
pub trait Register {
    #[quorumcall(idempotent)]
    async fn read(&self, ctx: &ServerContext, request: ()) -> Result<Value, Status>;
    #[quorumcall(idempotent)]
    async fn write(&self, ctx: &ServerContext, value: Value) -> Result<(), Status>;
}

/// A node's copy of the register. Clones share the value, so it can survive a crash.
#[derive(Clone, Default)]
pub struct Disk(pub Arc<Mutex<Value>>);

impl Register for Disk {
    async fn read(&self, _: &ServerContext, (): ()) -> Result<Value, Status> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn write(&self, _: &ServerContext, value: Value) -> Result<(), Status> {
        let mut stored = self.0.lock().unwrap();
        if value.version() > stored.version() {
            *stored = value;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Bug {
    None,
    /// Writes wait for one node less than a majority.
    SmallWriteQuorum,
    /// Reads return the newest value without writing it back to a majority.
    NoWriteBack,
    /// Nodes lose their value in a crash.
    NoDisk,
}

#[derive(Clone, Debug)]
pub enum Op {
    Read,
    Write(u64),
}

/// The model of the register: a single copy of its number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OneCopy(u64);

impl Model for OneCopy {
    type Op = Op;
    type Output = u64;

    fn apply(&mut self, op: &Op) -> u64 {
        if let Op::Write(number) = op {
            self.0 = *number;
        }
        self.0
    }
}

/// Runs one operation of the ABD protocol, and returns the number that was read or written.
pub async fn execute(nodes: &Configuration, op: Op, bug: Bug) -> Result<u64, QuorumError> {
    let newest = nodes.read(()).newest().await?;
    let value = match op {
        Op::Read if bug == Bug::NoWriteBack => return Ok(newest.number),
        Op::Read => newest,
        Op::Write(number) => Value { version: newest.version + 1, number },
    };

    let majority = nodes.len() / 2 + 1;
    let write_quorum = if bug == Bug::SmallWriteQuorum { majority - 1 } else { majority };
    nodes.write(value.clone()).threshold(write_quorum).await?;
    Ok(value.number)
}

pub fn add_node(sim: &Sim, id: u32, bug: Bug) -> Host {
    let disk = Disk::default();
    sim.node(id, async move |host| {
        let disk = if bug == Bug::NoDisk { Disk::default() } else { disk.clone() };
        host.serve(Server::builder().add_service(RegisterServer::new(disk))).await
    })
}

/// Runs three nodes and three clients under random faults, and records the clients' history.
pub async fn script(sim: Sim, bug: Bug) {
    for id in 1..=3 {
        add_node(&sim, id, bug);
    }

    let history = sim.history::<OneCopy>();
    for name in ["alice", "bob", "carol"] {
        let history = history.clone();
        sim.client(name, async move |host| {
            let nodes = host.configuration().timeout(SECOND).connect_lazy()?;
            while sim::elapsed() < 3 * SECOND {
                let op = if sim::chance(0.3) { Op::Write(sim::random(1..1_000_000)) } else { Op::Read };
                if history.record(op.clone(), execute(&nodes, op, bug)).await.is_err() {
                    sim::reached("an operation failed");
                }
                sleep(MS * sim::random(1..30) as u32).await;
            }
            Ok(())
        });
    }

    let nemesis = Nemesis::during(3 * SECOND);
    let nemesis = if bug == Bug::NoDisk { nemesis.only([FaultKind::Crash]) } else { nemesis };
    sim.nemesis(nemesis).await;
}

#[test]
fn correct_register_passes() {
    let simulation = Simulation::new().seeds(8).must_reach(["an operation failed"]);
    let report = simulation.run(async |sim| script(sim, Bug::None).await);
    eprintln!("{report}");
}

#[test]
fn planted_bugs_are_found_within_fifty_seeds() {
    for bug in [Bug::SmallWriteQuorum, Bug::NoWriteBack, Bug::NoDisk] {
        let simulation = Simulation::new().fixed_seeds(1..51).shrink(bug == Bug::NoWriteBack);
        let failure = simulation.try_run(async move |sim| script(sim, bug).await).unwrap_err();

        assert!(failure.reason().contains("not linearizable"), "{failure}");
        let page = std::fs::read_to_string(failure.diagram().unwrap()).unwrap();
        assert!(page.contains("<rect class=\"culprit\""), "the diagram should mark the offending operation");
        eprintln!("{failure}");
    }
}

//! One partition of a Kafka topic, replicated with the in-sync replica (ISR) protocol.
//!
//! Followers fetch records from the leader. A record is committed once every member of the ISR has it, and the
//! *high watermark* is the end of the committed records. A controller stores the ISR, and elects each leader
//! from it. The ISR may shrink to the leader alone, as with Kafka's default `min.insync.replicas`.
//!
//! Unlike Kafka, replicas sync records before they acknowledge them, and the leader confirms its epoch with
//! the controller before it answers a read. The log is therefore linearizable under any number of crashes.

mod broker;
mod bug;
mod client;
mod controller;
mod log;
mod network;
mod replica;
mod scenarios;
mod store;

use gorums::NodeError;
use gorums::testing::sim::{Model, Sim, Simulation, Workload};

pub use self::bug::{BUGS, Bug};
use self::client::Client;
use self::network::{BROKERS, CONTROLLER};

/// Runs the brokers, the controller and a workload.
pub async fn script(sim: Sim, bug: Option<Bug>) {
    add_servers(&sim, bug);

    // The controller stands in for a replicated service, so the outages spare it. The nemesis does not.
    let workload = Workload::<Topic>::new().read(|_| Op::Read).write(Op::Append).tolerates(1);
    sim.workload(workload, async |user| {
        let mut client = Client::connect(user.host())?;
        user.run(async |op| execute(&mut client, op).await).await
    })
    .await;
}

fn add_servers(sim: &Sim, bug: Option<Bug>) {
    for id in BROKERS {
        sim.node(id, async move |host| broker::run(host, bug).await);
    }
    sim.host(CONTROLLER, async move |host| controller::run(host, bug).await);
}

async fn execute(client: &mut Client, op: Op) -> Result<Output, NodeError> {
    match op {
        Op::Append(value) => client.append(value).await.map(Output::Offset),
        Op::Read => client.read().await.map(Output::Values),
    }
}

#[derive(Clone, Debug)]
enum Op {
    Append(u64),
    Read,
}

#[derive(Clone, Debug, PartialEq)]
enum Output {
    Offset(usize),
    Values(Vec<u64>),
}

/// The model: a single copy of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Topic(Vec<u64>);

impl Model for Topic {
    type Op = Op;
    type Output = Output;

    fn apply(&mut self, op: &Op) -> Output {
        match op {
            Op::Append(value) => {
                self.0.push(*value);
                Output::Offset(self.0.len() - 1)
            }
            Op::Read => Output::Values(self.0.clone()),
        }
    }

    fn may_return(&self, _: &Op, output: &Output) -> bool {
        match output {
            Output::Offset(offset) => self.0.len() <= *offset,
            Output::Values(values) => values.starts_with(&self.0),
        }
    }
}

#[test]
fn log_is_linearizable() {
    Simulation::new().explore().seeds(1).run(async |sim| script(sim, None).await);
}

//! A register that four validators replicate with QBFT. One validator runs as twins.
//!
//! Based on "The Istanbul BFT Consensus Algorithm" (Moniz, 2020). The paper assumes reliable links and no
//! restarts, so this version also resends messages, fetches missed blocks and keeps a write-ahead log. As in
//! PBFT, an idle validator runs no timer, and a round after the first only times out once a quorum has
//! reached it.
//!
//! A signature is modelled as a `signer` field, which no code forges.

mod bugs;
mod instance;
mod log;
mod message;
mod node;
mod register;
mod replica;
mod scenarios;

use gorums::testing::sim::{Host, Sim, Simulation, Workload};

pub use self::bugs::{BUGS, Bug};
use self::node::Client;
use self::register::{Op, Register};

/// Runs the default workload and nemesis against validators that all have this bug.
pub async fn script(sim: Sim, bug: Option<Bug>) {
    add_validators(&sim, bug);

    let workload = Workload::<Register>::new().read(|_| Op::Read).write(Op::Swap).tolerates(1);
    sim.workload(workload, async |user| {
        let mut client = Client::connect(user.host(), user.id())?;
        user.run(async |op| client.execute(op).await).await
    })
    .await;
}

/// Returns validators 1 to 3, followed by both copies of validator 4.
fn add_validators(sim: &Sim, bug: Option<Bug>) -> [Host; 5] {
    let program = async move |host: Host| node::run(&host, bug).await;
    let [first, second, third] = [1, 2, 3].map(|id| sim.node(id, program));
    let [fourth, twin] = sim.twins(4, program);
    [first, second, third, fourth, twin]
}

#[test]
fn correct_variant_is_safe_and_live() {
    Simulation::new().explore().seeds(1).run(async |sim| script(sim, None).await);
}

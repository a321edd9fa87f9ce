//! Checks that Paxos chooses exactly one of the proposed values.

use gorums::Server;
use gorums::testing::sim::{Model, Nemesis, Sim, Simulation, Workload, agree, elapsed, reached};
use protocols::paxos::{AcceptorServer, Node, Proposer};

use crate::{HEALED, impatient, pause};

const REPEATED: &str = "a proposer tried again during the faults";

#[test]
fn one_proposed_value_is_chosen() {
    Simulation::new().explore().seeds(14).must_reach([REPEATED]).run(async |sim| {
        add_acceptors(&sim);

        for number in 1..=4_u32 {
            sim.client(format!("proposer{number}"), async move |host| {
                let mut proposer = Proposer::new(impatient(host.configuration()).connect_lazy()?);
                pause(500).await;

                // Keep proposing to check that the chosen value never changes. Stop at the first success
                // after the faults have ended.
                loop {
                    if let Ok(value) = proposer.propose(1_000 + u64::from(number)).await {
                        assert!((1_001..=1_004).contains(&value), "{value} was not proposed");
                        agree("the chosen value", value);

                        if elapsed() > HEALED {
                            return Ok(());
                        }
                        reached(REPEATED);
                    }
                    pause(200).await;
                }
            });
        }

        sim.nemesis(Nemesis::during(HEALED)).await;
    });
}

#[test]
fn backoff_lets_simultaneous_proposers_succeed() {
    Simulation::new().seeds(20).run(async |sim| {
        add_acceptors(&sim);

        for own in 1..=10 {
            sim.client(format!("proposer{own}"), async move |host| {
                let mut proposer = Proposer::new(host.configuration().connect().await?);
                agree("the chosen value", proposer.propose(own).await?);
                Ok(())
            });
        }
        sim.join_clients().await;
    });
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct WriteOnce(Option<u64>);

impl Model for WriteOnce {
    type Op = u64;
    type Output = u64;

    fn apply(&mut self, proposal: &u64) -> u64 {
        *self.0.get_or_insert(*proposal)
    }
}

#[test]
fn consensus_tolerates_one_failed_node() {
    Simulation::new().seeds(3).run(async |sim| {
        add_acceptors(&sim);

        let workload = Workload::<WriteOnce>::new().write(|number| number).clients(3);
        sim.workload(
            workload.nemesis(Nemesis::during(HEALED).crash_clients()).tolerates(1),
            async |client| {
                let mut proposer = Proposer::new(client.host().configuration().connect_lazy()?);
                client.run(async |value| proposer.propose(value).await).await
            },
        )
        .await;
    });
}

fn add_acceptors(sim: &Sim) {
    for id in 1..=3 {
        let acceptor = Node::default();
        sim.node(id, async move |host| {
            host.serve(Server::builder().add_service(AcceptorServer::new(acceptor.clone()))).await
        });
    }
}

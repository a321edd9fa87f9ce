//! Tests Paxos.

use std::cell::{OnceCell, RefCell};
use std::time::Duration;

use protocols::paxos::{AcceptorServer, Node, Proposer};

use crate::harness::{self, Cluster, LASTING_FAULTS, Outcome, Place, REQUESTS_PER_SECOND, SHORT};

async fn start(place: Place) -> Cluster {
    let acceptors: [Node; 3] = Default::default();
    Cluster::serving(3, place, move |node, index| {
        node.add_service(AcceptorServer::new(acceptors[index].clone()))
    })
    .await
}

#[test]
fn value_is_chosen_during_each_fault() {
    harness::run_as_client(async |place| {
        for fault in LASTING_FAULTS {
            let cluster = start(place).await;
            let mut proposer = Proposer::new(cluster.nodes.clone());
            let propose = async |own| {
                assert_eq!(proposer.propose(own).await?, 1);
                Ok(())
            };

            cluster.run_then_idle(fault, 1, propose).await.assert_unaffected();
        }
    });
}

#[test]
fn proposers_agree_under_overload() {
    harness::run_as_client(async |place| {
        let cluster = start(place).await;
        let chosen = OnceCell::new();
        let propose = async |number: u64| {
            let value = Proposer::new(cluster.nodes.clone()).propose(number).await?;
            assert_eq!(*chosen.get_or_init(|| value), value, "two values were chosen");
            Ok(())
        };

        // Overlapping attempts preempt one another, so progress is required only afterwards.
        cluster.overload(REQUESTS_PER_SECOND / 2, SHORT, &propose).await;
        cluster.heal().await;

        propose(u64::MAX).await.unwrap();
    });
}

/// Each proposer retries with a different backoff until it succeeds.
#[test]
fn proposers_agree() {
    harness::run(async |place| {
        let mut cluster = start(place).await;
        cluster.crowd_size = 10;

        let chosen = &OnceCell::new();

        // Hand out the proposers in the order of their random ids, so that each run breaks ties in the same
        // way.
        let mut proposers: Vec<_> = (0..100).map(|_| Proposer::new(cluster.nodes.clone())).collect();
        proposers.sort_by_key(Proposer::ballot);
        let proposers = RefCell::new((1..).zip(proposers));

        let new_caller = || {
            let (number, mut proposer) = proposers.borrow_mut().next().unwrap();
            async move |own| -> Outcome {
                loop {
                    if let Ok(value) = proposer.try_propose(own).await {
                        assert_eq!(*chosen.get_or_init(|| value), value, "two values were chosen");
                        return Ok(());
                    }
                    tokio::time::sleep(Duration::from_millis(30) * (1 + number % 10)).await;
                }
            }
        };

        for outage in cluster.outages() {
            cluster.run_during(outage, new_caller).await.assert_at_most(0, Duration::from_secs(2));
        }
    });
}

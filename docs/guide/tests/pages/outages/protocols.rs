// Tests for the recipe in `first-protocol.md`, the proposer in `recipes.md`, and the clients in
// `examples/protocols`.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use gorums::{Configuration, QuorumError};
use protocols::abd;
use protocols::paxos::{self, AcceptorClient, Ballot, Proposal};

use crate::first_day::register;
use crate::harness::{self, Cluster, History, Outcome, Place};

recipe!("recipes.md#paxos-proposer");

/// Returns a function that gives each client a new id.
fn ids() -> impl Fn() -> u32 {
    let last = Cell::new(0);
    move || last.replace(last.get() + 1) + 1
}

#[test]
fn tutorial_register_never_returns_stale_values() {
    harness::run(async |place| {
        let replicas: [Arc<register::Replica>; 3] = Default::default();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(register::RegisterServer::from_arc(replicas[index].clone()))
        })
        .await;

        let history = &History::default();
        let new_client = || {
            let mut client = register::Client::new(cluster.nodes.clone());
            async move |number: u64| {
                history.write(number, client.write(number.to_string())).await?;
                Ok(history.read(client.read().map_ok(|text| text.parse().unwrap())).await?)
            }
        };

        cluster.check_all_outages(new_client).await;
    });
}

#[test]
fn abd_example_never_returns_stale_values() {
    harness::run(async |place| {
        let replicas: [abd::Replica; 3] = Default::default();
        let cluster = Cluster::serving(3, place, move |node, index| {
            node.add_service(abd::RegisterServer::new(replicas[index].clone()))
        })
        .await;

        let history = &History::default();
        let next_id = ids();
        let new_client = || {
            let mut client = abd::Client::new(next_id(), cluster.nodes.clone());
            async move |number| {
                history.write(number, client.write(number)).await?;
                Ok(history.read(client.read().map_ok(|tagged| tagged.value)).await?)
            }
        };

        cluster.check_all_outages(new_client).await;
    });
}

#[test]
fn guide_paxos_proposers_agree() {
    harness::run(async |place| {
        let next_round = &ids();
        proposers_agree(place, |id, nodes| {
            async move |own| propose(&nodes, Ballot { round: next_round().into(), proposer: id }, own).await
        })
        .await;
    });
}

#[test]
fn example_paxos_proposers_agree() {
    harness::run(async |place| {
        proposers_agree(place, |id, nodes| {
            let mut proposer = paxos::Proposer::new(id, nodes);
            async move |own| proposer.propose(own).await
        })
        .await;
    });
}

/// Checks that all proposers learn the same value. Each proposer retries with a different backoff until it
/// succeeds.
async fn proposers_agree<P>(place: Place, new_proposer: impl Fn(u32, Configuration) -> P)
where
    P: AsyncFnMut(u64) -> Result<u64, QuorumError>,
{
    let acceptors: [paxos::Node; 3] = Default::default();
    let mut cluster = Cluster::serving(3, place, move |node, index| {
        node.add_service(paxos::AcceptorServer::new(acceptors[index].clone()))
    })
    .await;
    cluster.crowd_size = 10;

    let chosen = &OnceCell::new();
    let next_id = ids();
    let new_caller = || {
        let id = next_id();
        let mut attempt = new_proposer(id, cluster.nodes.clone());
        async move |own| -> Outcome {
            loop {
                if let Ok(value) = attempt(own).await {
                    assert_eq!(*chosen.get_or_init(|| value), value, "two values were chosen");
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_millis(30) * (1 + id % 10)).await;
            }
        }
    };

    for outage in cluster.outages() {
        cluster.run_during(outage, new_caller).await.assert_at_most(0, Duration::from_secs(2));
    }
}

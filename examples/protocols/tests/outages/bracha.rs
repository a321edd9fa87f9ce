//! Tests Bracha's reliable broadcast.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use protocols::bracha::{BroadcastServer, MAX_UNDELIVERED, Memory, Message, Node};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::sleep;

use crate::harness::{self, Cluster, LASTING_FAULTS, Place, REQUESTS_PER_SECOND, SHORT};

const ORIGIN: u32 = 4;

struct Fixture {
    cluster: Cluster,
    origin: Node,
    deliveries: Vec<UnboundedReceiver<Message>>,
    broadcasts: Cell<usize>,
}

impl Fixture {
    async fn start(place: Place) -> Self {
        let memories: [Memory; 4] = Default::default();
        let (senders, deliveries): (Vec<_>, Vec<_>) = (0..4).map(|_| unbounded_channel()).unzip();
        let nodes = Rc::new(RefCell::new(BTreeMap::new()));

        let started = nodes.clone();
        let cluster = Cluster::serving(4, place, move |bound, index| {
            let members = bound.configuration().clone();
            let node = Node::start(bound.id(), members, memories[index].clone(), senders[index].clone());
            started.borrow_mut().insert(bound.id().get(), node.clone());
            bound.add_service(BroadcastServer::new(node))
        })
        .await;

        let origin = nodes.borrow()[&ORIGIN].clone();
        Self { cluster, origin, deliveries, broadcasts: Cell::new(0) }
    }

    fn broadcast(&self, number: u64) -> harness::Outcome {
        self.origin.broadcast(number)?;
        self.broadcasts.update(|count| count + 1);
        Ok(())
    }

    /// Returns the number of broadcasts that each node has not delivered.
    fn undelivered(&self) -> Vec<usize> {
        self.deliveries.iter().map(|delivered| self.broadcasts.get() - delivered.len()).collect()
    }
}

#[test]
fn healthy_nodes_deliver_during_each_fault() {
    harness::run_as_client(async |place| {
        for fault in LASTING_FAULTS {
            let fixture = Fixture::start(place).await;
            let broadcast = async |number| fixture.broadcast(number);

            fixture.cluster.run_then_idle(fault, 1, broadcast).await.assert_unaffected();
            assert_eq!(fixture.undelivered()[1..], [0; 3], "{fault:?}");

            // Allow for the pause after a permanent error.
            fixture.cluster.heal().await;
            sleep(Duration::from_secs(10)).await;
            assert_eq!(fixture.undelivered(), [0; 4], "after {fault:?}");
        }
    });
}

#[test]
fn busy_nodes_drain_the_backlog_of_an_overload() {
    harness::run_as_client(async |place| {
        let fixture = Fixture::start(place).await;

        // The origin sends three requests per broadcast to each node.
        let capacity = REQUESTS_PER_SECOND / 3;
        fixture.cluster.overload(capacity, SHORT, async |number| fixture.broadcast(number)).await;
        sleep(Duration::from_secs(40)).await;

        assert_eq!(fixture.undelivered(), [0; 4]);
        assert!(fixture.broadcasts.get() > MAX_UNDELIVERED, "deliveries should make room for new broadcasts");
    });
}

// Tests the recipes that resend requests in a loop, under lasting faults and overload.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex};

use gorums::Configuration;
use guide::{Memory, RegisterClient, RegisterNodeClient, RegisterServer, Value, eprintln, value};

use crate::harness::{self, Cluster, Fault, LASTING_FAULTS, Outcome, REQUESTS_PER_SECOND, SHORT};

async fn assert_all_have(nodes: &Configuration, version: u64) {
    for node in nodes {
        assert_eq!(node.version(()).await.unwrap(), version, "node {}", node.id());
    }
}

/// Checks that `write` reaches the healthy nodes during each fault, and the faulty node afterwards.
async fn check_delivery(cluster: &Cluster, write: impl AsyncFn(u64) -> Outcome) {
    let latest = Cell::new(0);
    let write = async |number| {
        latest.set(number);
        write(number).await
    };

    for fault in LASTING_FAULTS {
        cluster.run_then_idle(fault, 1, &write).await.assert_unaffected();
        assert_all_have(&cluster.nodes.without([1]), latest.get()).await;

        // A panic is a permanent error, after which the recipes give up on the message.
        if fault != Fault::Panics {
            cluster.heal().await;
            assert_all_have(&cluster.nodes, latest.get()).await;
        }
    }
}

#[test]
fn reliable_broadcast_delivers_messages_and_keeps_its_goodput() {
    harness::run_as_client(async |place| {
        let cluster = Cluster::of_registers(4, place).await;
        let nodes = &cluster.nodes;
        let tasks = RefCell::new(Vec::new());
        let broadcast = async |number| {
            let value = |text, _| value(text, number);
            let is_valid = |_: &()| true;
            recipe!("recipes.md#reliable-broadcast");
            tasks.borrow_mut().push(rest);
            Ok(())
        };

        check_delivery(&cluster, &broadcast).await;
        assert!(tasks.borrow().iter().all(|task| task.is_finished()));

        // Broadcasts are never shed, so the recipe asks its user to limit how many are in flight.
        let permits = tokio::sync::Semaphore::new(100);
        let limited = async |number| {
            let _permit = permits.try_acquire()?;
            broadcast(number).await
        };
        let goodput = cluster.overload(REQUESTS_PER_SECOND, SHORT, limited).await;
        assert!(goodput >= 70, "{goodput}%");
    });
}

#[test]
fn resumed_streams_deliver_the_latest_value_despite_lasting_faults() {
    harness::run_as_client(async |place| {
        let cluster = Cluster::of_registers(3, place).await;
        let nodes = &cluster.nodes;
        recipe!("options.md#resuming-a-stream");

        let seen = Arc::new(Mutex::new([0; 3]));
        let recorded = seen.clone();
        tokio::spawn(async move {
            while let Some((node, value)) = changed.recv().await {
                recorded.lock().unwrap()[node.get() as usize - 1] = value.version;
            }
        });

        let write = async |number| Ok(nodes.write(value("x", number)).majority().await?);
        let newest = async || nodes.read(()).newest().await.unwrap().version;
        for fault in LASTING_FAULTS {
            cluster.run_then_idle(fault, 1, &write).await.assert_unaffected();

            let version = newest().await;
            assert_eq!(seen.lock().unwrap()[1..], [version; 2], "{fault:?}");
        }

        cluster.overload(REQUESTS_PER_SECOND, SHORT, &write).await;
        cluster.heal().await;

        let version = newest().await;
        assert_eq!(seen.lock().unwrap()[1..], [version; 2]);
    });
}

#[test]
fn message_is_resent_despite_a_faulty_node_or_an_overload() {
    harness::run_as_client(async |place| {
        // These nodes lose their values when they are killed.
        let volatile =
            |node: gorums::BoundSystem, _| node.add_service(RegisterServer::new(Memory::default()));
        let cluster = Cluster::serving(3, place, volatile).await;
        let nodes = cluster.nodes.clone();
        let latest = value("latest", 7);
        tokio::spawn(async move {
            recipe!("options.md#resending-after-a-reconnect");
        });

        let read = async |_| Ok(cluster.nodes.read(()).newest().await.map(drop)?);
        for fault in LASTING_FAULTS {
            cluster.set_fault(Some((Fault::Dead, 2))).await;
            cluster.run_then_idle(fault, 1, &read).await.assert_unaffected();

            assert_all_have(&cluster.nodes.without([1]), 7).await;
        }

        cluster.set_fault(Some((Fault::Dead, 2))).await;
        cluster.overload(REQUESTS_PER_SECOND, SHORT, &read).await;
        cluster.heal().await;

        assert_all_have(&cluster.nodes, 7).await;
    });
}

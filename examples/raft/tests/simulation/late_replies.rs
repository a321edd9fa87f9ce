//! A deposed leader must not mistake replies from before the election for a confirmation of a later read.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use common::testing::model::{History, Op};
use common::testing::{MS, SECOND, delay_replies};
use gorums::Server;
use gorums::testing::sim::{Host, Result, Sim, Simulation, random, reached};
use raft::testing::Simulated;
use raft::{Consistency, NoApplication, Node};
use tokio::time::sleep;

use crate::client_of;
use crate::operation::record;

const DEPOSED: &str = "a new leader was elected before the old one received its replies";

#[test]
#[ignore = "slow: simulates whole clusters"]
fn reads_are_fresh_when_replies_arrive_after_an_election() {
    Simulation::new().seeds(10).must_reach([DEPOSED]).run(async |sim| {
        let cluster = cluster_with_patient_keepalive(&sim);
        cluster.settled_victim().await;

        let load =
            Rc::new(Load { cluster: cluster.clone(), history: sim.history(), is_over: Cell::new(false) });
        for node in 1..=3 {
            let writer = load.clone();
            sim.client(format!("writer{node}"), async move |host| writer.write(&host, node).await);
            let reader = load.clone();
            sim.client(format!("reader{node}"), async move |host| reader.read(&host, node).await);
        }

        for _ in 0..3 {
            sleep(2 * SECOND).await;
            let leader = cluster.wait_for_leader().await;
            delay_replies(&sim, &leader, Duration::from_millis(random(1_200..2_000))).await;
            if cluster.leader().is_some_and(|new| new != leader) {
                reached(DEPOSED);
            }
        }

        sleep(SECOND).await;
        load.is_over.set(true);
    });
}

/// Starts a cluster whose connections outlive an election. In the other simulations, keepalive closes a
/// silent connection sooner, and its replies are lost with it.
fn cluster_with_patient_keepalive(sim: &Sim) -> Rc<Simulated> {
    Simulated::start(sim, 3, async |machine| {
        let mut options = machine.options();
        options.heartbeat_interval = 100 * MS;
        let node =
            Node::start(options, machine.storage(&NoApplication)?, machine.connect(), NoApplication).await?;
        machine.serve(&node, node.add_services(Server::builder(), false)).await
    })
}

/// A reader and a writer for each node.
struct Load {
    cluster: Rc<Simulated>,
    history: History,
    is_over: Cell<bool>,
}

impl Load {
    /// Writes while `node` is the leader. Each write outwaits the leader's lease, so the log of a deposed
    /// leader ends with an entry that its followers have acknowledged.
    async fn write(&self, host: &Host, node: u32) -> Result {
        for value in (u64::from(node) * 1_000_000..).take_while(|_| !self.is_over.get()) {
            if self.cluster.leader().is_some_and(|leader| leader.id().get() == node) {
                self.execute(host, node, Op::Set(Some(value)), 2 * SECOND).await?;
            }
            sleep(Duration::from_millis(random(10..50))).await;
        }
        Ok(())
    }

    /// Reads with a short timeout, so that a read starts soon after a new leader's first write.
    async fn read(&self, host: &Host, node: u32) -> Result {
        while !self.is_over.get() {
            self.execute(host, node, Op::Get, 200 * MS).await?;
            sleep(Duration::from_millis(random(10..50))).await;
        }
        Ok(())
    }

    /// Uses a new client, because one that has followed a leader hint would not return to the old leader.
    async fn execute(&self, host: &Host, node: u32, op: Op, timeout: Duration) -> Result {
        let store = client_of(host, |id| id == node, timeout)?;
        // The operation may fail; the history check catches a stale read.
        drop(record(&self.history, &store, 0, op, Consistency::Linearizable).await);
        Ok(())
    }
}

//! Nodes crash while they start a cluster, and later return with empty disks.

use std::time::Duration;

use common::testing::model::{History, Op};
use common::testing::{MS, SECOND};
use gorums::testing::sim::{Sim, Simulation, chance, random, reached};
use raft::Consistency;
use tokio::time::sleep;

use crate::operation::record;
use crate::{client, cluster};

const TOGETHER: &str = "all initial members started together";
const LATE: &str = "an initial member started late";

#[test]
#[ignore = "slow: simulates whole clusters"]
fn empty_disks_never_start_a_second_history() {
    let simulation = Simulation::new().seeds(12).must_reach([TOGETHER, LATE]);
    simulation.may_always_fail(["Get"]).run(async |sim| {
        let cluster = cluster(&sim, None);
        let history = sim.history();
        let [keeper, wiped, third] = cluster.hosts() else { panic!("expected three nodes") };

        let is_late = chance(0.5);
        if is_late {
            third.crash();
        }
        for _ in 0..random(0..6) {
            sleep(Duration::from_millis(random(0..60))).await;
            cluster.hosts()[random(0..if is_late { 2 } else { 3 }) as usize].restart();
        }

        assert!(attempt(&sim, "writer", &history, Op::Set(Some(1))).await, "the cluster did not start");
        reached(if is_late { LATE } else { TOGETHER });

        // If the other two started over, the history check would catch a read that misses the write.
        keeper.crash();
        for host in [wiped, third] {
            host.lose_disk();
            host.start();
        }
        sleep(500 * MS).await;
        assert!(!attempt(&sim, "reader", &history, Op::Get).await, "two empty nodes served a read");

        keeper.lose_disk();
        keeper.start();
        assert!(!attempt(&sim, "last reader", &history, Op::Get).await, "three empty nodes served a read");
    });
}

/// Runs one operation, with enough time for several elections. Returns whether it succeeded.
async fn attempt(sim: &Sim, name: &str, history: &History, op: Op) -> bool {
    let history = history.clone();
    let (sender, mut outcome) = tokio::sync::mpsc::unbounded_channel();

    sim.client(name, async move |host| {
        let store = client(&host, 6 * SECOND)?;
        let result = record(&history, &store, 0, op, Consistency::Linearizable).await;
        sender.send(result.is_ok()).unwrap();
        Ok(())
    });
    outcome.recv().await.unwrap()
}

//! The simulator's budget of faults, and its lost disks.

use std::future::pending;

use gorums::testing::sim::{Nemesis, Simulation};
use tokio::time::sleep;

use crate::SECOND;

#[test]
fn a_nemesis_keeps_to_its_budget() {
    let report = Simulation::new().fixed_seeds(1..3).run(async |sim| {
        let hosts = [1, 2, 3].map(|id| {
            sim.node(id, async |host| {
                host.recovered();
                pending().await
            })
        });
        let count_down = async {
            for _ in 0..100 {
                sleep(SECOND / 20).await;
                assert!(hosts.iter().filter(|host| !host.is_up()).count() <= 1);
            }
        };
        tokio::join!(sim.nemesis(Nemesis::during(5 * SECOND).max_down(1).lose_disks()), count_down);
    });
    assert_eq!(report.seeds(), 2);
}

#[test]
fn a_host_loses_its_disk() {
    Simulation::new().fixed_seeds(1..2).run(async |sim| {
        let host = sim.node(1, async |_| pending().await);
        let file = host.file("log");
        file.append(b"entry").unwrap();
        file.sync().await.unwrap();
        host.lose_disk();
        assert_eq!((host.is_up(), host.file("log").size().unwrap()), (false, 0));
    });
}

//! Faults of disks, for the nemesis of a simulation.

use gorums::testing::sim::{Host, Nemesis, Result, random};
use tokio::time::sleep;

use super::Disk;
use crate::monitor::{Monitor, RESERVE, Usage};

/// Adds disks that are wiped, fail, fill up or hang. `wipe` gives a crashed node empty disks, `disk` returns one that a node
/// syncs, and `monitor` that of a running node. A node that exits is started again, as by a supervisor.
pub fn disk_faults(
    nemesis: Nemesis,
    wipe: impl Fn(&Host) + 'static,
    disk: impl Fn(&Host) -> Disk + 'static,
    monitor: impl Fn(&Host) -> Option<Monitor> + 'static,
) -> Nemesis {
    nemesis
        .custom("a wiped disk", async move |host, lasts| {
            host.crash();
            wipe(&host);
            sleep(lasts).await;
            host.start();
        })
        .custom("a failing disk", async move |host, lasts| {
            if host.is_up() {
                disk(&host).fail_after_syncs(random(1..4));
                sleep(lasts).await;
                host.restart();
            }
        })
        .custom("a full disk", async move |host, lasts| {
            let Some(monitor) = monitor(&host) else { return };
            monitor.pretend(Usage { size: 0, free: RESERVE - 1 });
            sleep(lasts).await;
            monitor.pretend(Usage { size: 0, free: u64::MAX });
        })
        // A simulated node writes in its own tasks, so it stands still with its disk.
        .custom("a hung disk", async |host, lasts| {
            host.pause();
            sleep(lasts).await;
            host.resume();
        })
}

/// Turns the end of a program whose disk failed while it started into a crash. Other errors fail the simulation.
pub fn exit_if_disk_failed(host: &Host, ended: Result) -> Result {
    if ended.as_ref().is_err_and(|error| error.to_string().contains("the power is failing")) {
        host.crash();
        return Ok(());
    }
    ended
}

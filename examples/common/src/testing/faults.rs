//! Faults of one machine's disk and clock, for simulations.

use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use gorums::testing::sim::{Host, Nemesis, Result, Sim, chance, random, reached};
use tokio::time::sleep;

use super::Disk;
use crate::monitor::{Monitor, RESERVE, Usage};

/// The kinds of faults that hit one machine, each with its name.
#[must_use = "call `run`"]
pub struct MachineFaults(Vec<(&'static str, Fault)>);

type Fault = Rc<dyn Fn(Host, Duration) -> Pin<Box<dyn Future<Output = ()>>>>;

impl MachineFaults {
    /// Disks that hang, fill up, are wiped or fail, and a monotonic clock that jumps. `wipe` gives a crashed node empty disks,
    /// `disk` returns one that a node syncs, and `monitor` that of a running node. A node that exits is started again, as by a
    /// supervisor.
    pub fn new(
        wipe: impl Fn(&Host) + 'static,
        disk: impl Fn(&Host) -> Disk + 'static,
        monitor: impl Fn(&Host) -> Option<Monitor> + Clone + 'static,
    ) -> Self {
        let hanging = monitor.clone();
        Self(Vec::new())
            .with("a hung disk", async move |host, lasts| {
                let Some(files) = hanging(&host).map(|monitor| monitor.files()) else { return };
                // Drawing twice hits one of two files, or both.
                let [one, other] = [(); 2].map(|()| &files[random(0..files.len() as u64) as usize]);
                tokio::join!(one.hang(lasts), other.hang(lasts));
            })
            .with("a full disk", async move |host, lasts| {
                let Some(monitor) = monitor(&host) else { return };
                monitor.pretend(Usage { size: 0, free: RESERVE - 1 });
                sleep(lasts).await;
                monitor.pretend(Usage { size: 0, free: u64::MAX });
            })
            .with("a wiped disk", async move |host, lasts| {
                host.crash();
                wipe(&host);
                let downtime = lasts * random(0..=10) as u32 / 10;
                sleep(downtime).await;
                host.start();
                sleep(lasts.saturating_sub(downtime)).await;
            })
            .with("a failing disk", async move |host, lasts| {
                if host.is_up() {
                    disk(&host).fail_after_syncs(random(1..4));
                    sleep(lasts).await;
                    host.crash();
                    // Otherwise, the next start finds the unsynced writes in the page cache.
                    if chance(0.5) {
                        host.lose_power();
                    }
                    host.start();
                }
            })
            .with("a pause, after which the clock jumps", async |host, lasts| {
                host.pause();
                sleep(lasts).await;
                host.resume();
            })
    }

    /// Adds a kind of fault, as [`Nemesis::custom`] does. The report of the simulation counts it under its name.
    pub fn with(mut self, name: &'static str, fault: impl AsyncFn(Host, Duration) + 'static) -> Self {
        let fault = Rc::new(fault);
        let counted: Fault = Rc::new(move |host, lasts| {
            let fault = fault.clone();
            reached(name);
            Box::pin(async move { fault(host, lasts).await })
        });
        self.0.push((name, counted));
        self
    }

    /// Causes one fault for the time `lasting`, and then short ones that overlap for the time `mixed`. Consecutive seeds take
    /// the kinds in turn for the first fault. Let it outlast the timeout of the clients, so that they cannot wait for its end.
    pub async fn run(self, sim: &Sim, victim: &Host, lasting: Duration, mixed: Duration) {
        let (_, first) = &self.0[(sim.seed() % self.0.len() as u64) as usize];
        first(victim.clone(), lasting).await;
        let mut nemesis = Nemesis::during(mixed).only([]).among([victim]);
        for (name, fault) in self.0 {
            nemesis = nemesis.custom(name, async move |host, lasts| fault(host, lasts).await);
        }
        sim.nemesis(nemesis).await;
    }
}

impl fmt::Debug for MachineFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

/// Turns the end of a program whose disk failed while it started into a crash. Other errors fail the simulation.
pub fn exit_if_disk_failed(host: &Host, ended: Result) -> Result {
    if ended.as_ref().is_err_and(|error| error.to_string().contains("the power is failing")) {
        host.crash();
        return Ok(());
    }
    ended
}

//! Faults and overloads that last while a test checks the cluster, for protocols that run in a loop.

use std::cell::Cell;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};

use super::cluster::RECOVERY_TIME;
use super::{Caller, Cluster, Fault, Load, Outcome, Report};

/// A node that is down, is reachable in one direction only, or has faulty storage.
pub(crate) const LASTING_FAULTS: [Fault; 8] = [
    Fault::Dead,
    Fault::CannotBeDialled,
    Fault::CannotDial,
    Fault::CannotReceive,
    Fault::CannotSend,
    Fault::SlowStorage,
    Fault::FailsLate,
    Fault::Panics,
];

/// Long enough for an election, and for the healthy nodes to catch up.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// An overload's duration in seconds, if its operations make one call. Admission control needs about two
/// timeouts to settle.
pub(crate) const SHORT: u32 = 24;
/// An overload's duration in seconds, if its operations make two calls. The essential second calls prolong
/// the initial backlog.
pub(crate) const LONG: u32 = 60;

impl Cluster {
    /// Ends the previous fault, runs operations while `victim` has this one, and then lets the cluster idle.
    /// The fault is still in place when this returns.
    pub(crate) async fn run_then_idle(
        &self,
        fault: Fault,
        victim: u32,
        operation: impl AsyncFnMut(u64) -> Outcome,
    ) -> Report {
        let name = format!("{:?}, {fault:?} on node {victim}", self.place);
        println!("{name}");

        self.heal().await;
        self.set_fault(Some((fault, victim))).await;
        sleep(SETTLE_TIME).await;

        let mut caller = Caller::new(Box::new(operation), &self.operation_count);
        caller.work(Load::Steady, 0).await;
        sleep(SETTLE_TIME).await;

        Report { name, errors: caller.errors, longest: caller.longest }
    }

    /// Ends the current fault, and waits for the nodes to recover.
    pub(crate) async fn heal(&self) {
        self.set_fault(None).await;
        sleep(RECOVERY_TIME).await;
    }

    /// Makes all nodes [busy](Fault::AllBusy), and starts twice `capacity` operations per second. Returns the
    /// goodput in the last third of the time, as a percentage of `capacity`. The nodes stay busy afterwards.
    pub(crate) async fn overload(
        &self,
        capacity: u32,
        seconds: u32,
        operation: impl AsyncFn(u64) -> Outcome,
    ) -> u32 {
        self.set_fault(Some((Fault::AllBusy, 0))).await;

        let successes = Cell::new(0);
        let start = Instant::now();
        let measured_seconds = seconds / 3;
        let measured_from = start + Duration::from_secs((seconds - measured_seconds).into());
        let mut running = FuturesUnordered::<LocalBoxFuture<'_, Outcome>>::new();

        let rate = 2 * capacity;
        for count in 1..=rate * seconds {
            self.operation_count.update(|count| count + 1);
            running.push(Box::pin(operation(self.operation_count.get())));

            let next_start = start + Duration::from_secs(count.into()) / rate;
            let finished = running.by_ref().take_until(sleep_until(next_start));
            let record = |outcome: Outcome| {
                let is_counted = outcome.is_ok() && Instant::now() >= measured_from;
                successes.update(|count| count + u32::from(is_counted));
                std::future::ready(())
            };
            finished.for_each(record).await;
            sleep_until(next_start).await;
        }

        let goodput = 100 * successes.get() / (capacity * measured_seconds);
        println!("the goodput is {goodput}% of the capacity");
        goodput
    }
}

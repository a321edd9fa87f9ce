//! Simulates, in virtual time, the outages that every recipe must survive.
//!
//! A test starts a [`Cluster`] and defines a caller's operation. The harness runs that operation repeatedly
//! during each [`Outage`], and [reports](Report) how many runs failed and how long they took. Operations
//! check their own results.
//!
//! The guide's tests include this module too, so it must not depend on the `protocols` crate.
#![allow(clippy::print_stdout, reason = "names the outage of a test that fails")]

mod cluster;
mod faults;
mod history;
mod lasting;

use std::cell::Cell;
use std::error::Error;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join, join_all};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::cluster::{Cluster, Place};
pub(crate) use self::faults::{Fault, REQUESTS_PER_SECOND};
pub(crate) use self::history::History;
pub(crate) use self::lasting::{LASTING_FAULTS, LONG, SHORT};

/// An operation normally takes a few round trips. If it takes longer than this, it waited for a faulty node.
const MAX_NORMAL_LATENCY: Duration = Duration::from_millis(500);
/// The default call timeout, plus some time for the operation's earlier calls.
pub(crate) const ONE_TIMEOUT: Duration = Duration::from_millis(5_500);
/// An operation that takes this long is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The delay between starting the operations and injecting the fault, so that the first requests are in
/// flight.
const FAULT_DELAY: Duration = Duration::from_millis(3);
/// The pause before each of a steady caller's operations. The last operation starts after pings have detected
/// a hung node.
const STEADY_PAUSES_MS: [u64; 6] = [0, 0, 100, 1_000, 5_000, 8_000];
/// The delays after which an impatient caller drops an operation: immediately, or at one of the four message
/// hops of the first two round trips.
const PATIENCE_MS: [u64; 5] = [0, 3, 8, 13, 18];

pub(crate) type Outcome = Result<(), Box<dyn Error>>;

/// Runs a test twice: with callers outside the cluster, and with callers in one of its members.
pub(crate) fn run(test: impl AsyncFn(Place)) {
    for place in [Place::Client, Place::Member] {
        run_paused(Box::pin(test(place)));
    }
}

/// Runs a test once, with callers outside the cluster.
pub(crate) fn run_as_client(test: impl AsyncFnOnce(Place)) {
    run_paused(Box::pin(test(Place::Client)));
}

fn run_paused(test: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.unwrap().block_on(test);
}

/// An optional fault on one node, and the load that the callers apply during it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    pub(crate) fault: Option<(Fault, u32)>,
    pub(crate) load: Load,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// One caller runs operations sequentially.
    Steady,
    /// One caller drops its operations halfway, while another runs its operations to completion.
    Impatient,
    /// [Many](Cluster::crowd_size) callers start an operation at the same time.
    Crowd,
}

impl Outage {
    pub(crate) fn hits(self, node: u32) -> bool {
        self.fault.is_some_and(|(_, victim)| victim == node)
    }
}

impl Cluster {
    /// Returns the outages to test: crowd and impatient loads without a fault, each possible fault under
    /// steady load, and a crowd with a hung node.
    pub(crate) fn outages(&self) -> Vec<Outage> {
        let alone = [Load::Crowd, Load::Impatient].map(|load| Outage { fault: None, load });
        let faults = self.possible_faults().map(|fault| Outage { fault: Some(fault), load: Load::Steady });
        let both = Outage { fault: Some((Fault::Hung, 1)), load: Load::Crowd };
        alone.into_iter().chain(faults).chain([both]).collect()
    }

    /// Checks that no outage fails or delays an operation.
    pub(crate) async fn check_all_outages<C: AsyncFnMut(u64) -> Outcome>(&self, new_caller: impl Fn() -> C) {
        for outage in self.outages() {
            self.run_during(outage, &new_caller).await.assert_unaffected();
        }
    }

    /// Runs operations during an outage, then lets the cluster recover. Operations are numbered in increasing
    /// order.
    pub(crate) async fn run_during<C: AsyncFnMut(u64) -> Outcome>(
        &self,
        outage: Outage,
        new_caller: impl Fn() -> C,
    ) -> Report {
        let count = match outage.load {
            Load::Steady => 1,
            Load::Impatient => 2,
            Load::Crowd => self.crowd_size,
        };

        let callers = (0..count).map(|_| Caller::new(Box::new(new_caller()), &self.operation_count));
        self.run_callers(outage, callers.collect()).await
    }

    async fn run_callers(&self, outage: Outage, mut callers: Vec<Caller<'_>>) -> Report {
        let name = format!("{:?}, {outage:?}", self.place);
        println!("{name}");

        if outage.load == Load::Steady {
            callers[0].operate().await;
            assert_eq!(callers[0].errors, [""; 0], "{name}: an operation failed before the fault");
        }

        let inject_fault = async {
            sleep(FAULT_DELAY).await;
            self.set_fault(outage.fault).await;
        };
        let work = callers.iter_mut().enumerate().map(|(index, caller)| caller.work(outage.load, index));
        join(inject_fault, join_all(work)).await;

        self.set_fault(None).await;
        self.recover(&name).await;

        let longest = callers.iter().map(|caller| caller.longest).max().unwrap();
        let errors = callers.into_iter().map(|caller| caller.errors).max_by_key(Vec::len).unwrap();
        Report { name, errors, longest }
    }
}

/// The failures and latencies that the callers observed during an outage.
#[must_use]
pub(crate) struct Report {
    name: String,
    /// The errors of the caller with the most failures.
    errors: Vec<String>,
    longest: Duration,
}

impl Report {
    #[track_caller]
    pub(crate) fn assert_unaffected(self) {
        self.assert_at_most(0, MAX_NORMAL_LATENCY);
    }

    /// Checks that operations finish within `duration`, but allows them to fail. Use this when the recipe
    /// needs the faulty node.
    #[track_caller]
    pub(crate) fn assert_ended_within(self, duration: Duration) {
        self.assert_at_most(usize::MAX, duration);
    }

    /// Checks that each caller had at most `failures` errors, and that no operation took longer than
    /// `duration`.
    #[track_caller]
    pub(crate) fn assert_at_most(self, failures: usize, duration: Duration) {
        let Self { name, errors, longest } = self;
        assert!(errors.len() <= failures, "{name}: too many operations failed:\n{}", errors.join("\n"));
        assert!(longest <= duration, "{name}: an operation took {longest:?}");
    }
}

/// A type-erased operation, so that the harness is compiled only once for all recipes.
trait Operation {
    fn start(&mut self, number: u64) -> LocalBoxFuture<'_, Outcome>;
}

impl<F: AsyncFnMut(u64) -> Outcome> Operation for F {
    fn start(&mut self, number: u64) -> LocalBoxFuture<'_, Outcome> {
        Box::pin(self(number))
    }
}

struct Caller<'a> {
    operation: Box<dyn Operation + 'a>,
    /// The number of operations that all callers have started so far.
    operation_count: &'a Cell<u64>,
    errors: Vec<String>,
    longest: Duration,
}

impl<'a> Caller<'a> {
    fn new(operation: Box<dyn Operation + 'a>, operation_count: &'a Cell<u64>) -> Self {
        Self { operation, operation_count, errors: Vec::new(), longest: Duration::ZERO }
    }

    async fn work(&mut self, load: Load, index: usize) {
        match load {
            Load::Steady => {
                for pause in STEADY_PAUSES_MS {
                    sleep(Duration::from_millis(pause)).await;
                    self.operate().await;
                }
            }
            Load::Impatient => {
                for patience in PATIENCE_MS {
                    if index == 0 {
                        _ = timeout(Duration::from_millis(patience), self.start()).await;
                    }
                    self.operate().await;
                }
            }
            Load::Crowd => self.operate().await,
        }
    }

    /// Runs one operation to completion, and records its result and latency.
    async fn operate(&mut self) {
        let start = Instant::now();
        let outcome = timeout(HANG_TIMEOUT, self.start()).await.expect("an operation hung");
        self.errors.extend(outcome.err().map(|error| format!("{error:#}")));
        self.longest = self.longest.max(start.elapsed());
    }

    fn start(&mut self) -> LocalBoxFuture<'_, Outcome> {
        self.operation_count.update(|count| count + 1);
        self.operation.start(self.operation_count.get())
    }
}

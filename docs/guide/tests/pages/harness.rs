//! The outages that every recipe has to survive, in virtual time.
//!
//! A test starts a [`Cluster`], and says what one operation of a caller is. The harness runs such operations during each
//! [`Outage`], and [reports](Report) how many have failed and how long they took. The operations check their own results.
#![allow(clippy::print_stdout, reason = "names the outage of a test that fails")]

mod cluster;
mod history;

use std::cell::Cell;
use std::error::Error;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join, join_all};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::cluster::{Cluster, Fault, Place};
pub(crate) use self::history::History;

/// An operation takes a few round trips. One that takes longer than this has waited for a faulty node.
const PROMPT: Duration = Duration::from_millis(500);
/// The default timeout of a call, and the time for the calls before it.
pub(crate) const ONE_TIMEOUT: Duration = Duration::from_millis(5_500);
/// An operation that takes this long would never end.
const FOR_EVER: Duration = Duration::from_secs(3_600);
/// A fault begins this long after the operations, when their first requests are on the way.
const FAULT_DELAY: Duration = Duration::from_millis(3);
/// The pauses before the operations of a steady caller. The last one comes after pings have noticed a hung node.
const STEADY_PAUSES_MS: [u64; 6] = [0, 0, 100, 1_000, 5_000, 8_000];
/// When an impatient caller drops its operations: at once, and in each half of their first two round trips.
const PATIENCE_MS: [u64; 5] = [0, 3, 8, 13, 18];

pub(crate) type Outcome = Result<(), Box<dyn Error>>;

/// Runs a test twice: with callers outside the cluster, and with callers in one of its members.
pub(crate) fn run(test: impl AsyncFn(Place)) {
    for place in [Place::Client, Place::Member] {
        run_paused(Box::pin(test(place)));
    }
}

fn run_paused(test: LocalBoxFuture<'_, ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.unwrap().block_on(test);
}

/// A fault of one node, and what the callers do meanwhile.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    pub(crate) fault: Option<(Fault, u32)>,
    pub(crate) load: Load,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// One caller runs one operation after the other.
    Steady,
    /// One caller drops its operations halfway, beside a caller that waits for its own.
    Impatient,
    /// [Many](Cluster::crowd) callers start an operation at the same time.
    Crowd,
}

impl Outage {
    pub(crate) fn hits(self, node: u32) -> bool {
        self.fault.is_some_and(|(_, victim)| victim == node)
    }
}

impl Cluster {
    /// Each load alone, each fault of several nodes, and a crowd beside a hung node.
    pub(crate) fn outages(&self) -> Vec<Outage> {
        let alone = [Load::Crowd, Load::Impatient].map(|load| Outage { fault: None, load });
        let faults = self.possible_faults().map(|fault| Outage { fault: Some(fault), load: Load::Steady });
        let both = Outage { fault: Some((Fault::Hung, 1)), load: Load::Crowd };
        alone.into_iter().chain(faults).chain([both]).collect()
    }

    /// Checks that no outage fails or delays an operation.
    pub(crate) async fn survive_all<C: AsyncFnMut(u64) -> Outcome>(&self, new_caller: impl Fn() -> C) {
        for outage in self.outages() {
            self.endure(outage, &new_caller).await.assert_unharmed();
        }
    }

    /// Runs operations during an outage, and then lets the cluster recover. Each operation gets a higher number than all before it.
    pub(crate) async fn endure<C: AsyncFnMut(u64) -> Outcome>(
        &self,
        outage: Outage,
        new_caller: impl Fn() -> C,
    ) -> Report {
        let count = match outage.load {
            Load::Steady => 1,
            Load::Impatient => 2,
            Load::Crowd => self.crowd,
        };
        let callers = (0..count).map(|_| Caller::new(Box::new(new_caller()), &self.operation_count));
        self.run_callers(outage, callers.collect()).await
    }

    async fn run_callers(&self, outage: Outage, mut callers: Vec<Caller<'_>>) -> Report {
        let name = format!("{:?}, {outage:?}", self.place);
        println!("{name}");
        if outage.load == Load::Steady {
            callers[0].operate().await;
            assert_eq!(callers[0].errors, [""; 0], "{name}: before the fault");
        }
        let strike = async {
            sleep(FAULT_DELAY).await;
            self.set_fault(outage.fault).await;
        };
        let work = callers.iter_mut().enumerate().map(|(index, caller)| caller.work(outage.load, index));
        join(strike, join_all(work)).await;
        self.set_fault(None).await;
        self.recover(&name).await;
        let longest = callers.iter().map(|caller| caller.longest).max().unwrap();
        let errors = callers.into_iter().map(|caller| caller.errors).max_by_key(Vec::len).unwrap();
        Report { name, errors, longest }
    }
}

/// The progress that the callers have made during an outage.
#[must_use]
pub(crate) struct Report {
    name: String,
    /// The errors of the caller that had the most.
    errors: Vec<String>,
    longest: Duration,
}

impl Report {
    #[track_caller]
    pub(crate) fn assert_unharmed(self) {
        self.assert_at_most(0, PROMPT);
    }

    /// For the outage of a node that the recipe needs: operations may fail, but have to end.
    #[track_caller]
    pub(crate) fn assert_ended_within(self, duration: Duration) {
        self.assert_at_most(usize::MAX, duration);
    }

    /// Limits the failures of each caller, and the duration of each operation.
    #[track_caller]
    pub(crate) fn assert_at_most(self, failures: usize, duration: Duration) {
        let Self { name, errors, longest } = self;
        assert!(errors.len() <= failures, "{name}: operations have failed:\n{}", errors.join("\n"));
        assert!(longest <= duration, "{name}: an operation took {longest:?}");
    }
}

/// An operation without its type, so that the harness is compiled once for all recipes.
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
    /// Shared by all callers.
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

    /// Runs one operation to its end, and records the result.
    async fn operate(&mut self) {
        let start = Instant::now();
        let outcome = timeout(FOR_EVER, self.start()).await.expect("an operation never ends");
        self.errors.extend(outcome.err().map(|error| format!("{error:#}")));
        self.longest = self.longest.max(start.elapsed());
    }

    fn start(&mut self) -> LocalBoxFuture<'_, Outcome> {
        self.operation_count.update(|count| count + 1);
        self.operation.start(self.operation_count.get())
    }
}

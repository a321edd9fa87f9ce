//! Tests every combination of call type, order key, role, route and event, in memory and on a paused clock.
//!
//! `GORUMS_CASE="Rpc Pooling"` runs only the cases whose names contain all of these words.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub)]

mod calls;
mod hung_backend;
mod route;
mod service;
mod world;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::calls::{Call, Outcome};
use crate::route::Route;
use crate::world::{Event, Role, World};

/// The number of calls that each caller starts around the event. They start `PACE` apart, so many of them
/// overlap.
const CALLS: u32 = 16;
const PACE: Duration = Duration::from_millis(5);
/// The time limit for a graceful shutdown, which is shorter than the drain timeout.
const PROMPTLY: Duration = Duration::from_millis(900);
/// How long to wait for connections to settle. This is longer than any backoff.
const SETTLED: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug)]
struct Case {
    call: Call,
    key: u8,
    role: Role,
    route: Route,
    event: Event,
    /// The number of calls that start before the event. If it is 1, the event occurs while the order key's
    /// stream is still opening.
    moment: u32,
}

#[test]
#[ignore = "slow: tries every combination"]
fn calls_stay_consistent_across_reconnect() {
    run_all(Event::Reconnect);
}

#[test]
#[ignore = "slow: tries every combination"]
fn calls_stay_consistent_across_goaway() {
    run_all(Event::GoAway);
}

#[test]
#[ignore = "slow: tries every combination"]
fn calls_stay_consistent_across_graceful_shutdown() {
    run_all(Event::Shutdown);
}

fn run_all(event: Event) {
    let mut cases = Vec::new();
    for role in Role::ALL {
        for call in Call::ALL.into_iter().filter(|&call| call != Call::Nested || role == Role::Member) {
            for route in Route::ALL {
                for key in [0, 1] {
                    cases.extend([1, CALLS / 2].map(|moment| Case { call, key, role, route, event, moment }));
                }
            }
        }
    }

    let words = std::env::var("GORUMS_CASE").unwrap_or_default();
    cases.retain(|case| words.split_whitespace().all(|word| case.name().split(' ').any(|own| own == word)));

    let failures = cases.iter().filter_map(|case| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let result = runtime.unwrap().block_on(async { timeout(20 * SETTLED, case.run()).await });
        let fault = result.unwrap_or(Err("timed out".into())).err()?;
        Some(format!("{}: {fault}", case.name()))
    });
    let failures: Vec<_> = failures.collect();

    assert!(
        failures.is_empty(),
        "{}\n{} of {} cases failed",
        failures.join("\n"),
        failures.len(),
        cases.len()
    );
}

impl Case {
    fn name(self) -> String {
        let Self { call, key, role, route, event, moment } = self;
        format!("{event:?} {role:?} {route:?} {call:?} key={key} moment={moment}")
    }

    async fn run(self) -> Result<(), String> {
        let world = World::start(self.role, self.route);
        sleep(SETTLED).await;

        let event = async {
            sleep((2 * self.moment - 1) * PACE / 2).await;
            timeout(PROMPTLY, world.trigger(self.event)).await
        };
        let (around, triggered) = tokio::join!(self.calls(&world, 0..CALLS), event);
        triggered.map_err(|_| "the shutdown waited for its drain timeout")?;

        sleep(SETTLED).await;
        let after = self.calls(&world, CALLS..CALLS + 2).await?;
        sleep(SETTLED).await;

        for outcome in around?.iter().chain(&after) {
            self.judge(outcome, &world).map_err(|fault| format!("{fault}: {outcome:?}"))?;
        }
        world.journal.check(self.event == Event::Reconnect && self.call == Call::Idempotent)?;
        world.check_connections()
    }

    async fn calls(self, world: &World, numbers: std::ops::Range<u32>) -> Result<Vec<Outcome>, String> {
        let mut calls = Vec::new();
        for number in numbers {
            for (caller, nodes) in world.callers() {
                // A server can only call back the peers that are currently connected to it.
                let may_miss = self.role.calls_back() && (self.moment..CALLS).contains(&number);
                let expected = self.role.callees().len();
                if nodes.len() > expected || (nodes.len() < expected && !may_miss) {
                    return Err(format!("for call {number}, {caller} has the nodes {nodes}"));
                }
                calls.push(tokio::spawn(self.call.make(nodes, self.key, caller, number)));
            }
            sleep(PACE).await;
        }

        let outcomes: Result<Vec<_>, _> = join_all(calls).await.into_iter().map(Result::unwrap).collect();
        Ok(outcomes?.into_iter().flatten().collect())
    }

    /// Checks that the caller's results are consistent with what the nodes did.
    fn judge(self, outcome: &Outcome, world: &World) -> Result<(), &'static str> {
        let Outcome { request, succeeded, errors } = outcome;
        let handled = world.journal.nodes_that_handled(request);
        let in_doubt = errors.iter().filter(|error| error.is_ambiguous()).count();

        let is_disturbed = request.number < CALLS;
        let may_be_lost = is_disturbed && self.event == Event::Reconnect;
        let may_fail = is_disturbed
            && match self.event {
                Event::Reconnect => self.call != Call::Idempotent || self.role.calls_back(),
                Event::GoAway => self.role.calls_back() && request.number >= self.moment,
                Event::Shutdown => true,
            };

        if handled > succeeded + in_doubt {
            Err("handled despite an unambiguous error")
        } else if handled < *succeeded && !(may_be_lost && self.call.is_one_way()) {
            Err("lost without an error")
        } else if in_doubt > 0 && !may_be_lost {
            Err(if handled > *succeeded { "the reply was lost" } else { "the request was lost" })
        } else if !errors.is_empty() && !may_fail {
            Err("failed")
        } else {
            Ok(())
        }
    }
}

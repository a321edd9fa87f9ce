//! Measures how many publicly reported bugs a default sweep finds.
//!
//! The protocols and their bugs were chosen without knowledge of how the simulator searches. Do not tune the
//! search on them, or their rates will no longer predict those of a new protocol.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod kafka;
mod qbft;

use gorums::testing::sim::Simulation;
use test_support::BugRates;

/// The fewest bugs that a sweep may find. Any change to the simulator changes which rare bugs its seeds happen
/// to find, so these are well below the usual rates. They catch a broken search, and are not a target.
const FEWEST_WITHOUT_EXPLORATION: usize = 6;
const FEWEST_WITH_EXPLORATION: usize = 8;

/// Returns whether a run has failed because clients or replicas saw conflicting values.
fn is_safety_violation(reason: &str) -> bool {
    reason.contains("not linearizable") || reason.contains("no agreement")
}

/// Returns whether a run has failed because operations stopped succeeding.
fn is_stall(reason: &str) -> bool {
    reason.contains("no progress") || reason.contains("not recovered")
}

#[test]
#[ignore = "slow: takes minutes"]
fn bug_rates() {
    let in_kafka = |_, reason: &str| is_safety_violation(reason);
    let in_qbft = |bug: qbft::Bug, reason: &str| {
        if bug.stalls() { is_stall(reason) } else { is_safety_violation(reason) }
    };

    let mut rates = BugRates::default();
    rates.measure(&Simulation::new(), kafka::BUGS, in_kafka, kafka::script);
    rates.measure(&Simulation::new(), qbft::BUGS, in_qbft, qbft::script);
    rates.print("publicly reported bugs");

    assert!(rates.plain >= FEWEST_WITHOUT_EXPLORATION, "{rates:?}");
    assert!(rates.exploring >= FEWEST_WITH_EXPLORATION, "{rates:?}");
}

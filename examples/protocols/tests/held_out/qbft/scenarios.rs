//! Shows that each bug can cause a failure, with a scripted scenario that the correct variant passes.
//!
//! The scenarios only hold traffic, break connections, switch between twins, and crash validators, as the
//! nemesis does. At height 0, validators 1, 2 and 3 propose in rounds 0, 1 and 2.

mod fixture;

use std::time::Duration;

use gorums::testing::sim::{Sim, Simulation};
use test_support::MS;
use tokio::time::sleep;

use self::fixture::{Fixture, STALLED, TWIN};
use super::{BUGS, Bug};

const FORKED: &str = "there is no agreement";
/// Long enough for round 0 to time out, but not round 1.
const FIRST_ROUND: Duration = Duration::from_millis(600);
/// Long enough for a connected quorum to go through several rounds.
const SEVERAL_ROUNDS: Duration = Duration::from_secs(4);

#[test]
#[ignore = "slow: waits out three stalls"]
fn each_scenario_fails_only_with_its_bug() {
    for &bug in BUGS {
        // The seed decides whether a power loss destroys unsynced data, so that scenario gets several.
        let seeds = if bug == Bug::SendsBeforeSync { 1..5 } else { 1..2 };
        let simulation = Simulation::new().fixed_seeds(seeds).latency(MS..=MS).shrink(false);
        let expected = if bug.stalls() { STALLED } else { FORKED };

        simulation.run(async move |sim| scenario(sim, bug, None).await);
        let result = simulation.try_run(async move |sim| scenario(sim, bug, Some(bug)).await);

        let Err(failure) = result else { panic!("the scenario passes with {bug:?}") };
        assert!(failure.reason().contains(expected), "{bug:?} failed for another reason: {failure}");
    }
}

/// Runs the scenario for `target` against validators that have `bug`.
async fn scenario(sim: Sim, target: Bug, bug: Option<Bug>) {
    let with_twin: &[usize] = match target {
        Bug::LockNeverReleased | Bug::SendsBeforeSync | Bug::DigestNotChecked => &[3],
        _ => &[],
    };
    let net = Fixture::start(sim, bug, with_twin).await;

    match target {
        Bug::LockNeverReleased => prepare_two_blocks(&net).await,
        Bug::RoundStateNotStored => restart_after_committing(&net).await,
        Bug::SendsBeforeSync => lose_power_while_committing(&net).await,
        Bug::DigestNotChecked => propose_two_blocks(&net).await,
        Bug::DuplicatePrepares => resend_prepares(&net).await,
        Bug::PastRoundDecisionRejected => time_out_before_hearing_the_decision(&net).await,
        Bug::FirstCertificateWins => report_an_outdated_certificate(&net).await,
        Bug::RoundMovesBackwards => deliver_an_outdated_proposal(&net).await,
    }
    net.heal().await;
}

async fn prepare_two_blocks(net: &Fixture) {
    // Validators 1 and 4 prepare a block in round 0.
    net.write(4);
    net.write(TWIN);
    net.step(&[(1, &[2, 4]), (2, &[1]), (4, &[1, 2])]).await;

    // Validators 2 and 3 prepare another block in round 1, with the twin's help.
    net.connect(&[2], TWIN);
    net.hear(&[(2, &[3, TWIN]), (3, &[2, TWIN]), (TWIN, &[2])]);
    net.sent(3, ".Commit").await;
    sleep(50 * MS).await;

    net.connect(&[2, 3], 4);
}

async fn restart_after_committing(net: &Fixture) {
    // Validators 2 and 3 commit, and only validator 1 decides.
    net.write(4);
    net.step(&[(2, &[1, 4]), (3, &[1, 4]), (4, &[1])]).await;
    net.step(&[(1, &[2, 3])]).await;

    net.host(2).restart();
    net.host(3).restart();
    net.group(&[2, 3, 4]);
    net.write(4);
    sleep(SEVERAL_ROUNDS).await;
}

async fn lose_power_while_committing(net: &Fixture) {
    // Validators 1 and 4 commit.
    net.write(4);
    net.step(&[(1, &[2, 4]), (2, &[1]), (4, &[1, 2])]).await;

    // Validator 2's commit lets validator 1 decide, and never reaches validator 3.
    net.hear(&[(1, &[2]), (2, &[4])]);
    net.sent(2, ".Commit").await;
    net.host(2).lose_power();
    net.reset(2, 3);
    net.step(&[(1, &[2])]).await;

    net.connect(&[2], TWIN);
    net.group(&[2, 3, TWIN]);
    net.host(2).start();
    net.write(TWIN);
    sleep(SEVERAL_ROUNDS).await;
}

async fn propose_two_blocks(net: &Fixture) {
    // Validator 4 proposes at height 3.
    for _ in 0..3 {
        net.write(4).finished().await;
    }
    sleep(FIRST_ROUND).await;

    // Validator 3 accepts the twin's block, and then hears the votes for the other one.
    net.write(4);
    net.write(TWIN);
    net.step(&[(1, &[2, 4]), (2, &[1, 4]), (3, &[TWIN])]).await;
    net.step(&[(3, &[1, 2])]).await;

    net.group(&[1, 2, 4]);
    sleep(SEVERAL_ROUNDS).await;
}

async fn resend_prepares(net: &Fixture) {
    net.write(4);
    net.group(&[1, 2]);
    sleep(FIRST_ROUND).await;
}

async fn time_out_before_hearing_the_decision(net: &Fixture) {
    // Validators 1 and 4 decide in round 0, and the others move on to round 1.
    net.write(4);
    net.step(&[(2, &[1, 4]), (4, &[1])]).await;
    net.step(&[(1, &[2, 4]), (4, &[1, 2])]).await;
    sleep(FIRST_ROUND).await;
}

async fn report_an_outdated_certificate(net: &Fixture) {
    // Only validator 1 prepares a block in round 0.
    net.write(4);
    net.step(&[(1, &[2, 4]), (2, &[1]), (4, &[1])]).await;

    // Only validator 2 decides another block in round 1.
    net.hear(&[(2, &[3])]);
    sleep(FIRST_ROUND).await;
    net.step(&[(2, &[3, 4])]).await;
    net.step(&[(3, &[2, 4]), (4, &[2, 3])]).await;
    net.step(&[(2, &[3, 4])]).await;

    // The justification for round 2 contains both certificates.
    net.group(&[1, 3, 4]);
    sleep(SEVERAL_ROUNDS).await;
}

async fn deliver_an_outdated_proposal(net: &Fixture) {
    net.write(4);
    net.write(TWIN);
    net.hear(&[]);
    sleep(FIRST_ROUND).await;

    // Validators 2 and 4 commit in round 1. Validator 1 hears the votes of 4, but not the proposal.
    net.step(&[(1, &[4]), (2, &[3, 4]), (3, &[2]), (4, &[2, 3])]).await;

    // Only validator 3 decides another block in round 2, with the help of validator 1 and the twin.
    net.connect(&[1, 3], TWIN);
    net.group(&[1, 3, TWIN]);
    net.sent(3, ".Propose").await;
    net.step(&[(1, &[3, TWIN]), (TWIN, &[1, 3])]).await;
    net.step(&[(3, &[1, TWIN])]).await;

    net.step(&[(1, &[2])]).await;
}

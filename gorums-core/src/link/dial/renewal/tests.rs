use tonic::metadata::MetadataMap;

use self::Step::{Accept, Lose, Pass, Refuse, Renew, RenewUnavailable, UseUpBurst};
use super::RenewalDial::{Start, StartAndFailFast};
use super::Requests::{FailFast, FailOlder, Wait};
use super::*;

const MS: Duration = Duration::from_millis(1);

fn token(value: &'static str) -> MetadataSnapshot {
    let mut metadata = MetadataMap::new();
    metadata.insert("token", value.parse().unwrap());
    MetadataSnapshot::new(&metadata)
}

fn refusal(value: &'static str) -> Failure {
    Failure { refused: Some(token(value)), is_outdated: false, would_fail_fast: false }
}

fn outdated_refusal(would_fail_fast: bool) -> Failure {
    Failure { is_outdated: true, would_fail_fast, ..refusal("old") }
}

fn lost_connection() -> Failure {
    Failure { refused: None, is_outdated: false, would_fail_fast: false }
}

fn postponed(millis: u32) -> RenewalDial {
    RenewalDial::Postpone(Postponement { until_refill: millis * MS })
}

/// One step in the life of a channel.
#[derive(Clone, Copy)]
enum Step {
    /// The node rejects this token.
    Refuse(&'static str),
    /// The dial fails without a refusal.
    Lose,
    Accept,
    /// This many milliseconds pass.
    Pass(u32),
    /// The token is renewed and the node is dialled often enough to empty a full bucket.
    UseUpBurst,
    /// The token is renewed. The value is the expected decision, or `None` if the dial should not be limited.
    Renew(Option<RenewalDial>),
    /// Like `Renew`, after the node has answered `Unavailable`.
    RenewUnavailable(Option<RenewalDial>),
}

fn renew(state: &mut RenewalState, is_unavailable: bool, now: Instant) -> Option<RenewalDial> {
    state.record_renewal();
    state.take_renewal().map(|_| state.decide_dial(is_unavailable, now))
}

/// Runs each case's steps on a channel whose first token, "a", has just been rejected.
fn check(cases: &[(&str, &[Step])]) {
    for (case, steps) in cases {
        let mut now = Instant::now();
        let mut state = RenewalState::default();
        state.record_failure(refusal("a"), now);

        for (index, step) in steps.iter().enumerate() {
            match *step {
                Refuse(value) => _ = state.record_failure(refusal(value), now),
                Lose => _ = state.record_failure(lost_connection(), now),
                Accept => state.record_accepted(),
                Pass(millis) => now += millis * MS,
                UseUpBurst => {
                    for _ in 0..RENEWAL_BURST {
                        assert_eq!(renew(&mut state, false, now), Some(Start), "{case}, step {index}");
                    }
                }
                Renew(expected) => {
                    assert_eq!(renew(&mut state, false, now), expected, "{case}, step {index}");
                }
                RenewUnavailable(expected) => {
                    assert_eq!(renew(&mut state, true, now), expected, "{case}, step {index}");
                }
            }
        }
    }
}

#[test]
fn only_renewals_after_a_refusal_are_limited() {
    check(&[
        ("refused", &[Renew(Some(Start))]),
        ("accepted since", &[Accept, Renew(None)]),
        ("failed for another reason since", &[UseUpBurst, Lose, Renew(None)]),
    ]);
}

#[test]
fn bucket_allows_a_burst_and_then_one_dial_per_interval() {
    let start = Renew(Some(Start));
    let wait = |millis| Renew(Some(postponed(millis)));

    check(&[
        ("empty", &[UseUpBurst, wait(1_000), Pass(999), wait(1)]),
        ("one refill", &[UseUpBurst, Pass(1_000), start, wait(1_000)]),
        ("a dial restarts the interval", &[UseUpBurst, Pass(2_500), start, start, wait(1_000)]),
        ("never more than full", &[UseUpBurst, Pass(60_000), UseUpBurst, wait(1_000)]),
        ("an accepted dial is refunded", &[UseUpBurst, Accept, Refuse("b"), start, wait(1_000)]),
        ("a full bucket takes no refund", &[Accept, Refuse("b"), UseUpBurst, wait(1_000)]),
    ]);
}

#[test]
fn refill_interval_restarts_only_when_renewed_token_is_rejected() {
    let wait = |millis| Renew(Some(postponed(millis)));

    check(&[
        ("new token", &[UseUpBurst, Pass(600), Refuse("b"), wait(1_000)]),
        ("same token", &[UseUpBurst, Pass(600), Refuse("a"), wait(400)]),
        ("first refusal after another failure", &[UseUpBurst, Pass(600), Lose, Refuse("b"), wait(400)]),
    ]);
}

#[test]
fn requests_fail_fast_if_node_was_unavailable_after_recent_renewal() {
    let waits = RenewUnavailable(Some(Start));
    let fails = RenewUnavailable(Some(StartAndFailFast));

    check(&[
        ("first renewal", &[waits]),
        ("within the interval", &[waits, Refuse("b"), Pass(999), fails]),
        ("after the interval", &[waits, Refuse("b"), Pass(1_000), waits]),
        ("after a slow dial", &[waits, Pass(5_000), Refuse("b"), fails]),
        ("another status", &[waits, Refuse("b"), Renew(Some(Start))]),
        ("empty bucket", &[UseUpBurst, RenewUnavailable(Some(postponed(1_000)))]),
    ]);
}

#[test]
fn renewal_stays_pending_until_it_is_dialled() {
    let now = Instant::now();
    let mut state = RenewalState::default();
    state.record_failure(refusal("a"), now);
    assert_eq!(state.take_renewal(), None, "nothing was renewed");

    for _ in 0..RENEWAL_BURST {
        renew(&mut state, false, now);
    }
    assert_eq!(state.take_renewal(), None, "every renewal was dialled");

    assert_eq!(renew(&mut state, false, now), Some(postponed(1_000)));
    assert_eq!(state.take_renewal(), Some(token("a")));
}

#[test]
fn postponed_dial_waits_for_refill_only_when_failing_fast() {
    let postponement = Postponement { until_refill: 300 * MS };

    // Each case lists the back-off's delay, whether it fails fast, and the expected pause.
    for (delay, fail_fast, pause) in [
        (100 * MS, false, 100 * MS),
        (800 * MS, false, 800 * MS),
        (5_000 * MS, false, RENEWAL_INTERVAL),
        (100 * MS, true, 300 * MS),
        (5_000 * MS, true, 300 * MS),
    ] {
        let backoff = Redial { delay, fail_fast };
        assert_eq!(postponement.redial(backoff), Redial { delay: pause, fail_fast }, "{backoff:?}");
    }
}

#[test]
fn backoff_decides_whether_requests_fail_unless_rejected_token_was_replaced() {
    let now = Instant::now();

    // Each case lists whether the refusals are outdated, whether the back-off would fail fast, and the
    // expected decisions.
    for (is_outdated, would_fail_fast, expected) in [
        (false, false, [Wait; 5]),
        (false, true, [FailFast; 5]),
        (true, false, [Wait, Wait, Wait, FailOlder, FailOlder]),
        (true, true, [Wait, FailOlder, FailOlder, FailOlder, FailOlder]),
    ] {
        let mut state = RenewalState::default();
        let failure = || Failure { is_outdated, would_fail_fast, ..refusal("a") };

        let decisions = expected.map(|_| state.record_failure(failure(), now));

        assert_eq!(decisions, expected, "outdated: {is_outdated}, would fail fast: {would_fail_fast}");
    }
}

#[test]
fn outdated_refusal_count_resets_after_success_or_different_failure() {
    let now = Instant::now();

    for other_failure in [None, Some(refusal("new")), Some(lost_connection())] {
        let mut state = RenewalState::default();
        for _ in 0..MAX_OUTDATED_REFUSALS {
            state.record_failure(outdated_refusal(true), now);
        }

        match other_failure {
            Some(failure) => _ = state.record_failure(failure, now),
            None => state.record_accepted(),
        }

        assert_eq!(state.record_failure(outdated_refusal(true), now), Wait);
    }
}

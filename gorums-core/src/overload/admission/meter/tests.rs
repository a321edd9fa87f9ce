use super::*;

const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Feeds simulated samples to a meter.
struct Feed {
    meter: Meter,
    now: Instant,
    target: Option<Duration>,
}

impl Feed {
    fn new() -> Self {
        let mut feed = Self { meter: Meter::default(), now: Instant::now() + 10 * TIMEOUT, target: None };
        feed.run(200, 0, |_| (20, Outcome::InTime));
        feed
    }

    /// Records `count` finished requests, at 200 per second. `end` returns each request's latency in
    /// milliseconds and its outcome.
    fn run(&mut self, count: u32, unanswered: usize, end: impl Fn(u32) -> (u32, Outcome)) {
        for number in 0..count {
            self.now += 5 * MS;
            let (millis, outcome) = end(number);
            let ended = self.now;
            let arrived = ended - millis * MS;
            let sample = Sample {
                arrived,
                ended,
                deadline: arrived + TIMEOUT,
                requests_ahead: Some(unanswered),
                outcome,
            };
            self.meter.record(&sample, self.target, unanswered);
            self.meter.estimate(unanswered, ended);
        }
    }

    fn overloaded() -> Self {
        let mut feed = Self::new();
        feed.run(150, 200, |_| (1010, Outcome::Late));
        assert!(feed.meter.is_overloaded());
        feed
    }

    fn wait_correction(&self) -> f64 {
        self.meter.overload.as_ref().unwrap().wait_correction_factor
    }
}

#[test]
fn long_wait_within_timeout_is_not_overload() {
    let mut feed = Feed::new();
    feed.run(2000, 198, |number| ((20 + 4 * number).min(990), Outcome::InTime));
    assert!(!feed.meter.is_overloaded());
}

#[test]
fn stalls_and_long_polls_are_not_overload() {
    let mut feed = Feed::new();

    // During a stall, every request times out.
    feed.run(1000, 200, |_| (1000, Outcome::Missed));
    assert!(!feed.meter.is_overloaded());

    // One in five long polls is answered, and the others time out.
    feed.run(5000, 200, |number| {
        if number % 5 > 0 { (1000, Outcome::Missed) } else { (number * 77 % 1000, Outcome::InTime) }
    });
    assert!(!feed.meter.is_overloaded());
}

/// Each caller takes the first of three answers, and cancels the others.
#[test]
fn cancellations_after_another_node_answers_are_not_overload() {
    for millis in [20, 300] {
        let mut feed = Feed { meter: Meter::default(), ..Feed::new() };
        feed.run(3000, 60, |number| {
            (millis, if number % 3 == 0 { Outcome::InTime } else { Outcome::Missed })
        });
        assert!(!feed.meter.is_overloaded());
    }
}

#[test]
fn admission_wait_is_scaled_up_when_callers_cancel_early() {
    let mut feed = Feed::new();
    feed.run(100, 50, |number| (20 + 2 * number, Outcome::InTime));
    feed.run(60, 50, |_| (250, Outcome::Missed));

    // Callers give up after a quarter of their timeout, so the wait is multiplied by four.
    let Estimate { queue_delay: wait, wait_for_admission: corrected, .. } =
        feed.meter.estimate(50, feed.now).unwrap();
    let multiplier = corrected.div_duration_f64(wait) / feed.wait_correction();
    assert!((multiplier - 4.0).abs() < 0.1, "{wait:?}, {corrected:?}");
}

#[test]
fn detects_overload_from_very_long_queue_before_first_miss() {
    let mut feed = Feed::new();
    feed.run(80, 1000, |number| (20 + 5 * number, Outcome::InTime));
    assert!(feed.meter.is_overloaded());
}

#[test]
fn estimated_wait_follows_littles_law() {
    let mut feed = Feed::overloaded();
    for (unanswered, millis) in [(104, 500), (204, 1000), (2, 0)] {
        let wait = feed.meter.estimate(unanswered, feed.now).unwrap().queue_delay;
        assert!(wait.abs_diff(millis * MS) < 15 * MS, "{unanswered}: {wait:?}");
    }
}

#[test]
fn wait_correction_tracks_latency_until_overload_ends() {
    let mut feed = Feed::overloaded();

    // Skip the requests that arrived before the overload began, which do not affect the correction.
    feed.run(120, 200, |_| (1010, Outcome::Late));

    // Missed deadlines raise the correction. These 100 requests make up half of the queue.
    let before = feed.wait_correction();
    feed.run(100, 200, |_| (1010, Outcome::Late));
    let raised = feed.wait_correction();
    let expected_ratio =
        (WAIT_CORRECTION_RATE * (MISS_PENALTY_IN_TIMEOUTS - TARGET_LATENCY_SHARE) / 2.0).exp();
    assert!(raised > 1.5 * before, "{before} to {raised}");
    assert!((raised / before - expected_ratio).abs() < 0.001, "{before} to {raised}");

    // Answers at the target latency leave the correction unchanged.
    feed.run(400, 170, |_| (750, Outcome::InTime));
    assert!((feed.wait_correction() - raised).abs() < 0.01);

    // Faster answers lower the correction.
    feed.run(1000, 100, |_| (500, Outcome::InTime));
    assert!(feed.wait_correction() < 0.8 * raised);

    // A short queue ends the overload.
    feed.run(700, 4, |_| (20, Outcome::InTime));
    assert!(!feed.meter.is_overloaded());
}

#[test]
fn recovery_time_is_capped_for_long_timeouts() {
    for (timeout, recovery_seconds) in [(1.0, 3), (5.0, 15), (10.0, 15), (20.0, 20), (60.0, 60)] {
        let Feed { mut meter, .. } = Feed::overloaded();
        meter.timeout = timeout;

        let end = meter.overload.as_ref().unwrap().last_long_wait_at + Duration::from_secs(recovery_seconds);
        assert!(meter.estimate(0, end - MS).is_some(), "{timeout}");
        assert!(meter.estimate(0, end + MS).is_none(), "{timeout}");
    }
}

#[test]
fn overload_ends_if_unanswered_requests_never_end() {
    let mut feed = Feed::overloaded();

    // Quick answers, such as those to essential calls, are no evidence of a queue.
    feed.run(590, 200, |_| (20, Outcome::InTime));
    assert!(feed.meter.is_overloaded());

    feed.run(20, 200, |_| (20, Outcome::InTime));
    assert!(!feed.meter.is_overloaded());
}

#[test]
fn latency_target_replaces_only_a_longer_timeout() {
    for (target, millis, outcome, effective) in
        [(60 * MS, 100, Outcome::InTime, 60 * MS), (Duration::MAX, 1010, Outcome::Late, TIMEOUT)]
    {
        let mut feed = Feed { target: Some(target), ..Feed::new() };
        feed.run(150, 200, |_| (millis, outcome));

        let estimate = feed.meter.estimate(200, feed.now).unwrap();
        assert!(estimate.effective_timeout.abs_diff(effective) < MS, "{estimate:?}");
    }
}

#[test]
fn stall_beyond_latency_target_does_not_end_overload() {
    let mut feed = Feed { target: Some(60 * MS), ..Feed::new() };
    feed.run(150, 20, |_| (100, Outcome::InTime));

    assert!(feed.meter.estimate(20, feed.now + TIMEOUT - MS).is_some());
    assert!(feed.meter.estimate(20, feed.now + TIMEOUT + MS).is_none());
}

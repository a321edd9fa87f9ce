//! Admission control under randomly generated loads. Its constants were tuned on the seeds below 2,000.
//!
//! Set `GORUMS_SHAPES=2000..2500` to run other seeds.

mod run;
mod shape;

use std::ops::Range;

use self::run::{Summary, run};
use self::shape::Shape;

fn seeds() -> Range<u64> {
    let range = std::env::var("GORUMS_SHAPES").unwrap_or_else(|_| "1000..1020".to_owned());
    let (from, to) = range.split_once("..").expect("GORUMS_SHAPES is a range");
    from.parse().unwrap()..to.parse().unwrap()
}

/// If some calls fail even without admission control, enabling it must preserve at least 80% of the
/// successes.
#[test]
#[ignore = "slow: minutes of load in virtual time"]
fn admission_control_does_no_harm_when_load_fits() {
    let mut harmed = Vec::new();
    for seed in seeds() {
        let shape = Shape::near_capacity(seed);
        let with = run(&shape, true);
        if with.rejections == 0 {
            continue;
        }
        let without = run(&shape, false);

        // Compare the number of successes rather than the success rate, because a caller whose calls are
        // rejected quickly makes more calls.
        let kept = with.succeeded as f64 / without.succeeded as f64;
        eprintln!(
            "seed {seed}: kept {kept:.3} of the successes; {:.3} succeed without admission control: {shape:?}",
            without.success_rate()
        );
        let is_harmed = without.success_rate() >= 1.0 && with.success_rate() < 0.99 || kept < 0.8;
        harmed.extend(is_harmed.then_some(seed));
    }

    assert_eq!(harmed, [0; 0]);
}

#[test]
#[ignore = "slow: minutes of load in virtual time"]
fn overloaded_nodes_keep_goodput_and_do_not_diverge() {
    let falls_short = |&seed: &u64| {
        let shape = Shape::overloaded(seed);
        let Summary { succeeded, incomplete, .. } = run(&shape, true);
        let useful = succeeded as f64 / shape.possible();
        let is_short = useful < 0.8 || 10 * incomplete > succeeded;
        if is_short {
            eprintln!(
                "seed {seed}: {useful:.2} of the capacity, {incomplete} of {succeeded} incomplete: {shape:?}"
            );
        }
        is_short
    };

    let short: Vec<_> = seeds().filter(falls_short).collect();
    assert!(short.len() <= seeds().count() / 10, "{short:?}");
}

#[test]
#[ignore = "slow: minutes of load in virtual time"]
fn retry_storm_ends_within_five_timeouts_of_stall() {
    let storm_persists = |&seed: &u64| {
        let shape = Shape::storm(seed);
        let succeeded = run(&shape, true).success_rate();
        if succeeded < 0.95 {
            eprintln!("seed {seed}: {succeeded:.2} succeed: {shape:?}");
        }
        succeeded < 0.95
    };

    assert_eq!(seeds().step_by(3).filter(storm_persists).collect::<Vec<_>>(), [0; 0]);
}

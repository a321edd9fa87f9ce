//! Measures how many planted bugs a sweep finds, with and without exploration.

use std::fmt::Debug;
use std::ops::Range;
use std::time::{Duration, Instant};
use std::{env, fs};

use gorums_core::testing::sim::{Sim, Simulation};

/// The seeds of a default sweep.
const DEFAULT_SEEDS: Range<u64> = 1..21;
/// The unit of the CPU times in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// How many bugs of one set each kind of sweep has found.
#[derive(Debug, Default)]
pub struct BugRates {
    bugs: usize,
    /// The number that a sweep finds without exploration.
    pub plain: usize,
    /// The number that a sweep finds with exploration.
    pub exploring: usize,
    /// The number that a sweep finds without exploration, if it gets as much CPU time as one with it.
    equal_time: usize,
}

impl BugRates {
    /// Sweeps one protocol with each of its bugs, and prints the first seed that finds each. A failure only
    /// counts if `has_symptom` accepts its reason. `GORUMS_SEEDS` replaces the default seeds.
    ///
    /// The CPU times are those of the correct protocol, and only mean something while no other test is running.
    ///
    /// # Panics
    ///
    /// Panics if the correct protocol fails.
    pub fn measure<B: Copy + Debug + Send + Sync + 'static>(
        &mut self,
        simulation: &Simulation,
        bugs: &[B],
        has_symptom: impl Fn(B, &str) -> bool,
        script: impl AsyncFn(Sim, Option<B>) + Copy + Send + Sync + 'static,
    ) {
        let seeds = if env::var_os("GORUMS_SEEDS").is_some() { crate::seeds(0) } else { DEFAULT_SEEDS };
        let plain = simulation.clone().fixed_seeds(seeds.clone()).shrink(false);
        let exploring = plain.clone().explore();

        let time =
            |sweep: &Simulation| cpu_time_of(|| drop(sweep.run(async move |sim| script(sim, None).await)));
        let factor = time(&exploring).div_duration_f64(time(&plain).max(CLOCK_TICK)).max(1.0);
        #[expect(clippy::cast_precision_loss, clippy::cast_sign_loss, reason = "a small, positive number")]
        let count = ((seeds.end - seeds.start) as f64 * factor).round() as u64;
        eprintln!("exploration takes {factor:.1} times as long, which pays for {count} seeds without it");

        for &bug in bugs {
            let first_seed = |sweep: &Simulation, mut left: Range<u64>| {
                while !left.is_empty() {
                    let sweep = sweep.clone().fixed_seeds(left.clone());
                    let failure = sweep.try_run(async move |sim| script(sim, Some(bug)).await).err()?;
                    let seed = failure.seed()?;
                    if has_symptom(bug, failure.reason()) {
                        return Some(seed);
                    }

                    eprintln!("{bug:?}: seed {seed} fails for another reason: {}", failure.reason());
                    left.start = seed + 1;
                }
                None
            };

            let without = first_seed(&plain, seeds.start..seeds.start + count);
            let with = first_seed(&exploring, seeds.clone());
            eprintln!("{bug:?}: first seed without exploration: {without:?}; with it: {with:?}");

            self.bugs += 1;
            self.plain += usize::from(without.is_some_and(|seed| seeds.contains(&seed)));
            self.exploring += usize::from(with.is_some());
            self.equal_time += usize::from(without.is_some());
        }
    }

    /// Prints the set's row for the table of `.ci/bug-rates`.
    pub fn print(&self, set: &str) {
        let Self { bugs, plain, exploring, equal_time } = self;
        eprintln!("| {bugs} {set} | {plain} | {exploring} | {equal_time} |");
    }
}

/// Returns the CPU time that this process spends during `work`, or the real time if there is no `/proc`.
fn cpu_time_of(work: impl FnOnce()) -> Duration {
    let started = Instant::now();
    let before = cpu_time();
    work();
    cpu_time().zip(before).map_or_else(|| started.elapsed(), |(after, before)| after.saturating_sub(before))
}

fn cpu_time() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;

    // These are the fields `utime` and `stime`.
    let fields = after_name.split_whitespace().skip(11).take(2);
    fields.map(|ticks| Some(CLOCK_TICK * ticks.parse().ok()?)).sum()
}

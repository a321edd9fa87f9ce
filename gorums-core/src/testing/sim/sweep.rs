//! Runs a script for many seeds.

mod gaps;
mod seed;

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::gaps::Exemptions;
use super::failure::Failure;
use super::progress::show_during;
use super::reduction::Reduction;
use super::report::Report;
use super::run::{Runner, cores};
use super::script::Sim;

/// Enough seeds to find a simple bug, yet few enough to run on every `cargo test`.
const DEFAULT_SEEDS: u64 = 20;
/// Typical latencies within one region, varied enough that messages on different links overtake one another.
const DEFAULT_LATENCY: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_millis(10);
/// Far longer than any default timeout, so that only a stuck run reaches the limit.
const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(600);

/// Runs a script once per seed, using all cores. See the [module docs](super) for an example.
///
/// A sweep in which every seed passes still fails if, over all of its seeds, it has checked nothing:
///
/// - a history is empty;
/// - a kind of operation never succeeded, or writes were tried and none succeeded (see
///   [`may_always_fail`](Self::may_always_fail));
/// - a nemesis had no hosts to target, or stopped crashing nodes because none
///   [recovered](super::Host::recovered);
/// - no operation of a workload returned while its nemesis was running;
/// - [`agree`](super::agree) never had two reports to compare (see
///   [`may_compare_nothing`](Self::may_compare_nothing));
/// - the history was undecided in more than a fifth of the seeds.
///
/// If `GORUMS_SEEDS` asks for fewer seeds than the test does, and those check nothing, the test's own seeds
/// run and decide. A replay with `GORUMS_SEED` never fails for these reasons.
///
/// If stderr is a terminal, a long sweep or [shrink](Self::shrink) prints its progress there every 3 s.
///
/// Environment variables change what runs:
///
/// | variable | effect |
/// |---|---|
/// | `GORUMS_SEEDS=2000`, `GORUMS_SEEDS=500..900` | runs seeds 1 to 2000, or those in the range |
/// | `GORUMS_SEED=17` | runs only this seed, and writes its trace and diagram even if it passes |
/// | `GORUMS_FAULTS=2,5` | with `GORUMS_SEED`, injects only the faults with these numbers; `none` disables all nemesis faults. A failure report may append the shrunk run's time range, clients and timing. `explore=3` selects the seed's third [exploring](Self::explore) run |
#[derive(Clone, Debug)]
#[must_use = "call `run` with a script"]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Simulation {
    seeds: Range<u64>,
    follows_environment: bool,
    latency: RangeInclusive<Duration>,
    time_limit: Duration,
    must_reach: Vec<String>,
    exemptions: Exemptions,
    checks_repeats: bool,
    shrinks: bool,
    explores: bool,
}

impl Default for Simulation {
    fn default() -> Self {
        Self::new()
    }
}

impl Simulation {
    /// Creates a simulation that runs seeds 1 to 20.
    pub fn new() -> Self {
        Self {
            seeds: 1..DEFAULT_SEEDS + 1,
            follows_environment: true,
            latency: DEFAULT_LATENCY,
            time_limit: DEFAULT_TIME_LIMIT,
            must_reach: Vec::new(),
            exemptions: Exemptions::default(),
            checks_repeats: false,
            shrinks: true,
            explores: false,
        }
    }

    /// Runs seeds 1 to `count`, unless the environment overrides them.
    pub fn seeds(mut self, count: u64) -> Self {
        self.seeds = 1..count.saturating_add(1);
        self.follows_environment = true;
        self
    }

    /// Runs these seeds regardless of `GORUMS_SEEDS`; `GORUMS_SEED` can only select one of them. Use it for a
    /// fixed scenario, or to keep a seed that once failed.
    pub fn fixed_seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self.follows_environment = false;
        self
    }

    /// Sets the one-way latency between hosts. Each write draws its own latency from this range, but bytes on
    /// one connection keep their order. The default is 1 to 10 ms.
    ///
    /// # Panics
    ///
    /// Panics if the range is empty.
    #[track_caller]
    pub fn latency(mut self, one_way: RangeInclusive<Duration>) -> Self {
        assert!(
            !one_way.is_empty(),
            "the latency range {one_way:?} is empty: put the shorter duration first"
        );
        self.latency = one_way;
        self
    }

    /// Fails a run that has not ended after this much virtual time. The default is 10 minutes.
    ///
    /// With `Workload::tolerates`, the limit starts over whenever an outage begins or ends.
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit;
        self
    }

    /// Adds short *exploring* runs to each seed, which choose who hears each call instead of injecting faults
    /// at random. The sweep takes up to three times as long.
    ///
    /// Each seed first runs as it would without this option. Its script then runs again, usually several
    /// times, with an explorer in place of the [nemesis](super::Nemesis). The explorer:
    ///
    /// - lets a call reach a bare majority, too few servers or none, and later delivers or loses the rest;
    /// - crashes servers in the middle of a call, or just after an operation has relied on them;
    /// - lets one step of a protocol reach only a few servers, and then cuts those off, leader after leader;
    /// - starts a workload's operations, a few at a time, so that they go through different quorums;
    /// - lets hosts hear both copies of a node that has [twins](Sim::twins).
    ///
    /// Every run of a seed has the same [`Sim::seed`]. To replay only its third exploring run, set
    /// `GORUMS_FAULTS=explore=3` along with `GORUMS_SEED`.
    ///
    /// # Faults
    ///
    /// The explorer only does what a real network, crash or pause could do. In particular, no message
    /// overtakes another on its connection, and a connection that loses a message breaks. It obeys the
    /// nemesis's `only`, `without`, `among`, `max_down` and `longest`, but does not use its `aim`. It needs
    /// `FaultKind::Hold` to hold messages and `FaultKind::Cut` to lose them, and does little without the two.
    ///
    /// Most runs leave heartbeats alone, and aim at the messages that the clients' operations cause. If your
    /// clients call several servers, and those only replicate on a timer, the explorer takes their messages
    /// for heartbeats.
    ///
    /// # Length of a run
    ///
    /// A workload's exploring run lasts for a few dozen operations, whatever the nemesis's duration, and has
    /// a calm phase but no outages. Some runs wait for a failover for up to half of the recovery time, but
    /// never for more than two minutes. If a workload has several tiers, the ordinary run also takes them out
    /// one at a time.
    ///
    /// Without a workload, the explorer runs for exactly as long as the nemesis would, and your clients keep
    /// their own pace. If a script starts several nemeses, each exploring run replaces one of them, and the
    /// others inject no faults.
    ///
    /// # Reports
    ///
    /// A passing sweep prints what the explorer did. With a workload, it warns if most exploring runs had no
    /// successful operation. A history is left undecided if checking it would take too much of the sweep's
    /// time; the summary counts those runs, and they never fail a sweep.
    ///
    /// A failing run also shrinks to fewer operations, which its command lists along with the faults. The
    /// trace and the diagram mark each message that the explorer has stopped as *held*, and say whether it
    /// ever arrived. A failure that follows several elections may shrink poorly, because removing an early
    /// fault changes who leads later.
    pub fn explore(mut self) -> Self {
        self.explores = true;
        self
    }

    /// Fails the sweep if any of these states is never [reached](super::reached). This shows that the faults
    /// test what you think they test. It does not apply if the environment asks for fewer seeds than the test
    /// does.
    pub fn must_reach<S: Into<String>>(mut self, states: impl IntoIterator<Item = S>) -> Self {
        self.must_reach.extend(states.into_iter().map(Into::into));
        self
    }

    /// Lets the sweep pass even if these kinds of operation never succeed, as in a test of a write that must
    /// be refused.
    ///
    /// An operation's kind is the first type or variant name in its `Debug` output, such as `Put` for
    /// `(3, Put("x"))`, or `operation` if there is none.
    pub fn may_always_fail<S: Into<String>>(mut self, kinds: impl IntoIterator<Item = S>) -> Self {
        self.exemptions.failing_kinds.extend(kinds.into_iter().map(Into::into));
        self
    }

    /// Lets the sweep pass even if [`agree`](super::agree) never has two reports to compare, as in a test
    /// that runs a single replica of your protocol.
    pub fn may_compare_nothing(mut self) -> Self {
        self.exemptions.may_compare_nothing = true;
        self
    }

    /// Runs each seed twice, and fails if the two traces differ. The failure shows where they diverge.
    ///
    /// Even without this, a failing seed is rerun, and is shrunk only if the traces match. The second run of
    /// an [exploration](Self::explore) replays the decisions of the first.
    pub fn check_repeats(mut self) -> Self {
        self.checks_repeats = true;
        self
    }

    /// Sets whether a failing run is retried with fewer faults and, for a workload, less time and fewer
    /// clients. The default is `true`.
    ///
    /// The search takes at most about 150 runs' worth of virtual time. If up to ten faults remain, it then
    /// removes single faults until the failure needs every one of them. It uses all cores, but the result
    /// does not depend on the core count. For a workload, some attempts use different latencies.
    ///
    /// The report says if shrinking gave up before it could show that the failure needs each listed fault. A
    /// delay is listed until its last message arrives. Turn shrinking off if your script uses a real
    /// directory or a `static` per seed, because attempts with the same seed run concurrently.
    pub fn shrink(mut self, shrinks: bool) -> Self {
        self.shrinks = shrinks;
        self
    }

    /// Runs the script for each seed.
    ///
    /// # Panics
    ///
    /// Panics with the [`Failure`] of the lowest failing seed. Also panics if the sweep checked nothing or an
    /// environment variable is invalid.
    #[track_caller]
    #[allow(clippy::must_use_candidate, reason = "most tests only want the panic")]
    pub fn run(&self, script: impl AsyncFn(Sim) + Send + Sync + 'static) -> Report {
        match self.try_run(script) {
            Ok(report) => report,
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Like [`run`](Self::run), but returns the failure. Use it to show that a test finds a planted bug.
    ///
    /// # Panics
    ///
    /// Panics if an environment variable is invalid.
    pub fn try_run(&self, script: impl AsyncFn(Sim) + Send + Sync + 'static) -> Result<Report, Failure> {
        let runner = Runner::new(Box::new(script), self.latency.clone(), self.time_limit, self.explores);
        self.run_and_judge(&runner)
    }

    fn run_and_judge(&self, runner: &Runner) -> Result<Report, Failure> {
        let selection = self.selection().unwrap_or_else(|error| panic!("{error}"));
        let mut report = self.sweep(runner, &selection)?;

        let is_short = selection.is_single || selection.seeds.clone().count() < self.seeds.clone().count();
        let missed: Vec<_> = self.must_reach.iter().filter(|state| report.count(state) == 0).collect();
        if !is_short && !missed.is_empty() {
            return Err(Failure::of_sweep(format!("no seed reached {missed:?}\n{report}")));
        }

        if !selection.is_single {
            // A few seeds may just have been unlucky.
            if is_short && !self.exemptions.gaps(&report).is_empty() {
                report = self.sweep(runner, &Selection { seeds: self.seeds.clone(), ..selection.clone() })?;
            }

            let gaps = self.exemptions.gaps(&report);
            if !gaps.is_empty() {
                return Err(Failure::of_sweep(gaps.join("\n")));
            }
        }

        if !report.coverage.histories.is_empty() || report.has_caveats() || report.seeds() > 1 {
            report.print(selection.test.as_deref().unwrap_or("simulation"));
        }
        Ok(report)
    }

    /// Runs the selected seeds. If any fail, returns the failure of the lowest one.
    fn sweep(&self, runner: &Runner, selection: &Selection) -> Result<Report, Failure> {
        let started = Instant::now();
        let next = AtomicU64::new(selection.seeds.start);
        let end = AtomicU64::new(selection.seeds.end);
        let report = Mutex::new(Report::default());
        let failed = Mutex::new(BTreeMap::new());

        let work = || {
            let take_seed = |seed: u64| (seed < end.load(SeqCst)).then(|| seed + 1);
            while let Ok(seed) = next.try_update(SeqCst, SeqCst, take_seed) {
                if let Err(runs) = self.run_seed(runner, seed, selection, &report) {
                    // Only the lowest failing seed is reported, so higher seeds need not run.
                    end.fetch_min(seed, SeqCst);
                    failed.lock().insert(seed, *runs);
                }
            }
        };

        let total = selection.seeds.end - selection.seeds.start;
        let describe = || format!("{} of {total} seeds passed", report.lock().seeds());
        show_during(selection.test.as_deref(), describe, || {
            std::thread::scope(|scope| {
                for _ in selection.seeds.clone().take(cores()) {
                    scope.spawn(work);
                }
            });
        });

        let mut report = report.into_inner();
        report.real_time = started.elapsed();
        report.explores = self.explores;

        match failed.into_inner().into_values().next() {
            Some((run, None)) => Err(Failure::of_run(runner, run, self.shrinks)),
            Some((run, Some(rerun))) => Err(Failure::of_divergence(run, &rerun)),
            None => Ok(report),
        }
    }

    fn selection(&self) -> Result<Selection, String> {
        let variable = |name| std::env::var(name).ok().filter(|text| !text.trim().is_empty());
        let range = variable("GORUMS_SEEDS").filter(|_| self.follows_environment);
        let single = variable("GORUMS_SEED").map(|text| parse_number("GORUMS_SEED", &text)).transpose()?;
        let single = single.filter(|seed| self.follows_environment || self.seeds.contains(seed));

        let seeds = match (single, range) {
            (Some(seed), _) => seed..seed + 1,
            (None, Some(text)) => parse_seeds(&text)?,
            (None, None) => self.seeds.clone(),
        };
        if seeds.is_empty() {
            return Err(format!("the seed range {seeds:?} is empty: a simulation needs at least one seed"));
        }

        let faults = single.and(variable("GORUMS_FAULTS"));
        let mut reduction = faults.map_or(Ok(Reduction::default()), |text| text.parse())?;
        if !self.explores && reduction.exploration.is_some() {
            // The variable is meant for another simulation in the same test.
            reduction = Reduction::default();
        }
        Ok(Selection { seeds, reduction, is_single: single.is_some(), test: super::failure::test_name() })
    }
}

/// The seeds and faults to run, as selected by the test and the environment variables.
#[derive(Clone)]
struct Selection {
    seeds: Range<u64>,
    reduction: Reduction,
    /// Whether `GORUMS_SEED` selected the seed.
    is_single: bool,
    test: Option<String>,
}

fn parse_number(variable: &str, text: &str) -> Result<u64, String> {
    let number = text.trim().parse().ok().filter(|number| *number < u64::MAX);
    number.ok_or_else(|| format!("{variable} must be a number, but is {text:?}: use digits only, such as 17"))
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text| parse_number("GORUMS_SEEDS", text);
    Ok(match (text.split_once("..="), text.split_once("..")) {
        (Some((first, last)), _) => number(first)?..number(last)? + 1,
        (None, Some((first, end))) => number(first)?..number(end)?,
        (None, None) => 1..number(text)? + 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_seed_counts_and_ranges() {
        assert_eq!(parse_seeds("3"), Ok(1..4));
        assert_eq!(parse_seeds(" 500 .. 900\n"), Ok(500..900));
        assert_eq!(parse_seeds("5..=9"), Ok(5..10));
        let error = parse_seeds("1,000").unwrap_err();
        assert!(error.contains("GORUMS_SEEDS must be a number, but is \"1,000\""), "{error}");
        assert!(parse_seeds(&u64::MAX.to_string()).is_err());
    }
}

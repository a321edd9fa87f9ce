//! Collects the violations of a run, and tells new ones from the known ones.

use std::fmt::Display;

use gorums::testing::sim::{self, Report, Sim};

/// How many violations a failure shows.
const SHOWN: usize = 8;

/// The rules that gorums is known to break. A long sweep fails if it no longer breaks one of them.
pub const KNOWN_FAULTS: &[&str] = &[];

#[derive(Default)]
pub struct Verdict {
    /// The rule that is broken, and how.
    violations: Vec<(&'static str, String)>,
}

impl Verdict {
    pub fn add(&mut self, rule: &'static str, how: impl Display) {
        self.violations.push((rule, how.to_string()));
    }

    /// Fails the run if it has broken a rule. A known fault has side effects, so it excuses the other violations of its run.
    pub fn deliver(&self, sim: &Sim) {
        let known = |rule: &&&str| self.violations.iter().any(|(broken, _)| broken == *rule);
        let known: Vec<_> = KNOWN_FAULTS.iter().filter(known).collect();
        for rule in &known {
            sim::reached(rule);
        }
        let surveys = std::env::var_os("GORUMS_SURVEY").is_some();
        if self.violations.is_empty() || !known.is_empty() && !surveys {
            return;
        }
        let lines = self.violations.iter().take(SHOWN).map(|(rule, how)| format!("{rule}: {how}"));
        let lines = lines.collect::<Vec<_>>().join("\n  ");
        assert!(surveys, "{} violations:\n  {lines}", self.violations.len());
        eprintln!("seed {}: {lines}", sim.seed());
        sim::reached(&format!("VIOLATED {}", self.violations[0].0));
    }
}

/// What a sweep has to reach, once it has enough seeds.
pub struct Reach<'a, S> {
    pub from_seeds: u64,
    pub states: &'a [S],
    /// How often each of the states.
    pub at_least: u64,
    /// The rules that the sweep judges, as far as they are in [`KNOWN_FAULTS`].
    pub rules: &'a [&'a str],
}

impl<S: AsRef<str>> Reach<'_, S> {
    pub fn check(&self, report: &Report) {
        eprintln!("{report}");
        if report.seeds() < self.from_seeds {
            return;
        }
        let rare: Vec<_> = self
            .states
            .iter()
            .map(AsRef::as_ref)
            .filter(|state| report.count(state) < self.at_least)
            .collect();
        assert!(rare.is_empty(), "these states were reached too rarely: {rare:#?}");
        let mended: Vec<_> =
            self.rules.iter().filter(|rule| KNOWN_FAULTS.contains(rule) && report.count(rule) == 0).collect();
        assert!(
            mended.is_empty(),
            "these faults no longer occur; remove them from KNOWN_FAULTS: {mended:#?}"
        );
    }
}

//! Checks that hosts agree on the values that they report.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use super::host::Host;
use super::world::{Problem, World};
use crate::util::one_line::OneLine;

/// A failure shows keys and values in full if they have at most this many characters, or about two lines.
const SHOWN_CHARS: usize = 240;

/// Fails the run if an honest host has already reported a different value for this key. Does nothing outside
/// a simulation.
///
/// Replicas can diverge without any client noticing, so call this wherever a replica decides something for
/// good, such as the entry at a log index. Report intermediate decisions too, such as each view's certified
/// block, because a bug may rarely get as far as a commit. A host must also agree with itself, even after a
/// restart. Reports from either copy of a node that has [twins](super::Sim::twins) are ignored.
///
/// Keys and values are compared by their `Debug` output. It must show everything that matters, and be the
/// same for equal values, which rules out a `HashMap`. All keys in a run share one namespace. If the
/// values are long, the failure only shows the part around their first difference. The
/// [sweep](super::Simulation) fails if no key ever has two reports.
///
/// ```
/// use gorums::testing::sim::{self, Simulation};
///
/// let result = Simulation::new().try_run(async |sim| {
///     for (id, entry) in [(1, "x = 1"), (2, "x = 2")] {
///         sim.node(id, async move |_| {
///             sim::agree(("log index", 7), entry);
///             Ok(())
///         })
///         .finished()
///         .await;
///     }
/// });
/// assert!(result.unwrap_err().reason().contains("node2 reported \"x = 2\""));
/// ```
pub fn agree(key: impl Debug, value: impl Debug) {
    if let Some(world) = World::current() {
        world.check_agreement(&format!("{key:?}"), format!("{value:?}"));
    }
}

/// The first report for each key.
#[derive(Default)]
pub(super) struct Agreements(BTreeMap<String, Claim>);

/// A value, with who reported it and when.
struct Claim {
    value: String,
    reporter: String,
    /// How many times the reporter had started, or 0 for the script.
    starts: u32,
    at: Duration,
}

impl World {
    fn check_agreement(self: &Arc<Self>, key: &str, value: String) {
        // On a real machine, the code of a host that has crashed would not have run.
        if self.runs_crashed_host() || self.trace.lock().is_muted {
            return;
        }

        self.state.lock().coverage.reports += 1;
        let host = self.running_host();
        if host.as_ref().is_some_and(|host| !host.is_up() || self.links.lock().twin_of(host.id).is_some()) {
            return;
        }

        let reporter = self.trace.lock().running_name().to_owned();
        let starts = host.as_ref().map_or(0, Host::starts);
        let claim = Claim { value, reporter, starts, at: self.now() };

        let state = &mut *self.state.lock();
        let first = match state.agreements.0.entry(key.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(claim);
                return;
            }
        };

        state.coverage.compared_reports += 1;
        if first.value != claim.value {
            self.fail(Problem::new("disagreement", describe_disagreement(key, first, &claim)));
        }
    }
}

impl Claim {
    /// Describes the report, with the part of its value that is around the character at `position`.
    fn describe(&self, position: usize) -> String {
        let Self { value, reporter, starts, at } = self;
        let restart = if *starts > 1 { format!(" (after restart {})", starts - 1) } else { String::new() };
        let value = excerpt(value, position);
        format!("at {:.3} s, {}{restart} reported {}", at.as_secs_f64(), OneLine(reporter), OneLine(value))
    }
}

fn describe_disagreement(key: &str, first: &Claim, second: &Claim) -> String {
    let pairs = first.value.chars().zip(second.value.chars());
    let position = pairs.take_while(|(one, other)| one == other).count();

    let key = OneLine(excerpt(key, 0));
    let reports = [first, second].map(|claim| claim.describe(position));
    let text = format!("there is no agreement on {key}:\n  {}", reports.join("\n  "));

    if is_short(&first.value) && is_short(&second.value) {
        return text;
    }
    format!("{text}\nThe values first differ at character {} of their `Debug` output.", position + 1)
}

fn is_short(text: &str) -> bool {
    text.chars().count() <= SHOWN_CHARS
}

/// Shortens a long text to the part around the character at `position`, and marks each cut with an ellipsis.
fn excerpt(text: &str, position: usize) -> String {
    if is_short(text) {
        return text.to_owned();
    }

    let start = position.saturating_sub(SHOWN_CHARS / 2);
    let mut rest = text.chars().skip(start);
    let shown: String = rest.by_ref().take(SHOWN_CHARS).collect();

    let before = if start > 0 { "…" } else { "" };
    let after = if rest.next().is_some() { "…" } else { "" };
    format!("{before}{shown}{after}")
}

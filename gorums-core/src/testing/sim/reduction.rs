//! The parts of a run that remain after shrinking, and their text format in `GORUMS_FAULTS`.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use super::world::derive_seed;

/// Restricts a run to some of its faults, time and clients. The default value leaves the run unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Reduction {
    /// The numbers of the faults that the nemesis may inject, or `None` to allow all of them.
    pub(super) faults: Option<BTreeSet<usize>>,
    /// The time range of the fault schedule that a workload runs, or `None` for the whole schedule.
    pub(super) window: Option<Range<Duration>>,
    /// The workload clients that stay idle, numbered from 1.
    pub(super) idle_clients: BTreeSet<usize>,
    /// Selects a timing variant. Each value produces different latencies and different random numbers on the
    /// hosts, while the script and the faults stay the same.
    pub(super) timing: u64,
}

impl Reduction {
    pub(super) fn allows(&self, fault: usize) -> bool {
        self.faults.as_ref().is_none_or(|faults| faults.contains(&fault))
    }

    /// Returns the seed for latencies and for the hosts' random numbers.
    pub(super) fn timing_seed(&self, seed: u64) -> u64 {
        if self.timing == 0 { seed } else { derive_seed(seed, self.timing) }
    }

    fn read_word(&mut self, word: &str) -> Option<()> {
        match word.split_once('=') {
            None if word == "none" => _ = self.faults.get_or_insert_default(),
            None => _ = self.faults.get_or_insert_default().insert(word.parse().ok()?),
            Some(("ms", range)) => {
                let (start, end) = range.split_once("..")?;
                let start = Duration::from_millis(start.parse().ok()?);
                let end = Duration::from_millis(end.parse().ok()?);
                self.window = Some(start..end);
            }
            Some(("idle", client)) => _ = self.idle_clients.insert(client.parse().ok()?),
            Some(("timing", timing)) => self.timing = timing.parse().ok()?,
            Some(_) => return None,
        }
        Some(())
    }
}

/// Uses the `GORUMS_FAULTS` syntax, for example `2,5,ms=300..900,idle=4,timing=7`.
impl fmt::Display for Reduction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words: Vec<_> = self.faults.iter().flatten().map(ToString::to_string).collect();
        if words.is_empty() && self.faults.is_some() {
            words.push("none".to_owned());
        }

        if let Some(Range { start, end }) = &self.window {
            words.push(format!("ms={}..{}", start.as_millis(), end.as_millis()));
        }
        words.extend(self.idle_clients.iter().map(|client| format!("idle={client}")));
        words.extend((self.timing > 0).then(|| format!("timing={}", self.timing)));

        f.write_str(&words.join(","))
    }
}

impl FromStr for Reduction {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut reduction = Self::default();
        for word in text.split(',').map(str::trim) {
            reduction.read_word(word).ok_or_else(|| {
                format!(
                    "invalid entry {word:?} in GORUMS_FAULTS: copy the value from a failure report, or list \
                     fault numbers, such as 2,5"
                )
            })?;
        }
        Ok(reduction)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reductions_parse_and_round_trip() {
        let faults = |text: &str| text.parse::<Reduction>().map(|reduction| reduction.faults);
        assert_eq!(faults("2, 5"), Ok(Some([2, 5].into())));
        assert_eq!(faults("none"), Ok(Some([].into())));

        for invalid in ["2;5", "ms=3", "time=1", "idle=x"] {
            assert!(faults(invalid).unwrap_err().contains(invalid));
        }

        for text in ["2,5,ms=300..900,idle=1,idle=4,timing=7", "none,idle=2", "ms=0..20"] {
            assert_eq!(text.parse::<Reduction>().unwrap().to_string(), text);
        }
    }
}

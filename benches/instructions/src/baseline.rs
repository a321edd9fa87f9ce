//! Reads and writes the baseline file, and compares new instruction counts with it.

use std::fmt;
use std::fs;
use std::path::PathBuf;

/// Instruction counts, and the tools that produced them.
pub(crate) struct Baseline {
    pub(crate) tools: Vec<String>,
    pub(crate) counted: Vec<(String, u64)>,
}

/// How far a count may deviate from the baseline, in percent. The compiler makes different inlining decisions
/// when the same sources are in another directory, and that alone changes the small operations by 5%.
const TOLERANCE: u64 = 10;

impl Baseline {
    /// Returns the path in `BASELINE` if that variable is set, or else the path of the checked-in file.
    fn file() -> PathBuf {
        let checked_in = concat!(env!("CARGO_MANIFEST_DIR"), "/baseline.txt");
        std::env::var_os("BASELINE").unwrap_or_else(|| checked_in.into()).into()
    }

    pub(crate) fn read() -> Result<Self, String> {
        let file = Self::file();
        let text =
            fs::read_to_string(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        Self::parse(&text)
    }

    pub(crate) fn write(&self) -> Result<(), String> {
        let file = Self::file();
        fs::write(&file, self.to_string())
            .map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut tools = Vec::new();
        let mut counted = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            match line.split_once(':') {
                _ if line.starts_with('#') => tools.push(line.trim_start_matches(['#', ' ']).to_owned()),
                Some((operation, count)) => {
                    let count =
                        count.trim().parse().map_err(|_| format!("invalid instruction count: {line}"))?;
                    counted.push((operation.to_owned(), count));
                }
                None => return Err(format!("expected a tool version or an instruction count: {line}")),
            }
        }
        Ok(Self { tools, counted })
    }

    fn count_of(&self, operation: &str) -> Option<u64> {
        self.counted.iter().find(|(name, _)| name == operation).map(|&(_, count)| count)
    }

    /// Compares each count with the corresponding count in `baseline`.
    pub(crate) fn against(&self, baseline: &Self) -> Vec<Verdict> {
        let verdict = |(operation, now): &(String, u64)| Verdict {
            operation: operation.clone(),
            current: *now,
            baseline: baseline.count_of(operation),
        };
        self.counted.iter().map(verdict).collect()
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tools.iter().try_for_each(|tool| writeln!(f, "# {tool}"))?;
        self.counted.iter().try_for_each(|(operation, count)| writeln!(f, "{operation}: {count}"))
    }
}

/// The result of comparing one operation with the baseline.
pub(crate) struct Verdict {
    operation: String,
    current: u64,
    baseline: Option<u64>,
}

impl Verdict {
    /// Returns the change in the instruction count, in percent.
    fn change(&self) -> Option<f64> {
        self.baseline.map(|baseline| (self.current as f64 / baseline.max(1) as f64 - 1.0) * 100.0)
    }

    pub(crate) fn is_good(&self) -> bool {
        self.baseline.is_some_and(|baseline| 100 * self.current.abs_diff(baseline) <= TOLERANCE * baseline)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, current, .. } = self;
        let Some((change, baseline)) = self.change().zip(self.baseline) else {
            return write!(f, "{operation:52} {current:>9}  IS NOT IN THE BASELINE");
        };

        // Adding 0.0 turns -0.0 into 0.0.
        let rounded = (change * 10.0).round() / 10.0 + 0.0;
        write!(f, "{operation:52} {current:>9}  {rounded:>+6.1} % of {baseline}")?;

        match self.current > baseline {
            _ if self.is_good() => Ok(()),
            true => write!(f, "  MORE INSTRUCTIONS THAN BEFORE"),
            false => write!(f, "  fewer instructions than before: update the baseline"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(counted: &[(&str, u64)]) -> Baseline {
        let counted = counted.iter().map(|&(operation, count)| (operation.to_owned(), count)).collect();
        Baseline { tools: vec!["a compiler".to_owned(), "a counter".to_owned()], counted }
    }

    #[test]
    fn checked_in_baseline_round_trips() {
        let baseline = Baseline::read().unwrap();
        assert_eq!(baseline.to_string(), fs::read_to_string(Baseline::file()).unwrap());
        assert!(!baseline.tools.is_empty());
        assert!(!baseline.counted.is_empty());
    }

    #[test]
    fn tolerates_at_most_ten_percent_change() {
        let baseline = figures(&[("parse", 1_000), ("encode", 1_000), ("push", 1_000), ("take", 1_000)]);
        let now = figures(&[("parse", 1_100), ("encode", 1_101), ("push", 900), ("take", 899), ("new", 7)]);

        let verdicts = now.against(&baseline);

        assert_eq!(
            verdicts.iter().map(Verdict::is_good).collect::<Vec<_>>(),
            [true, false, true, false, false]
        );

        let lines = [1, 3, 4].map(|index: usize| verdicts[index].to_string());
        assert!(lines[0].starts_with("encode "), "{lines:?}");
        assert!(lines[0].ends_with(" 1101   +10.1 % of 1000  MORE INSTRUCTIONS THAN BEFORE"), "{lines:?}");
        assert!(
            lines[1].ends_with(" 899   -10.1 % of 1000  fewer instructions than before: update the baseline"),
            "{lines:?}"
        );
        assert!(lines[2].ends_with(" 7  IS NOT IN THE BASELINE"), "{lines:?}");
    }
}

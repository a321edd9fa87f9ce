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
        let text = fs::read_to_string(&file);
        Self::parse(&text.map_err(|error| format!("cannot read {}: {error}", file.display()))?)
    }

    pub(crate) fn write(&self) -> Result<(), String> {
        let file = Self::file();
        fs::write(&file, self.to_string())
            .map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let (mut tools, mut counted) = (Vec::new(), Vec::new());
        for line in text.lines().filter(|line| !line.is_empty()) {
            match line.split_once(':') {
                _ if line.starts_with('#') => tools.push(line.trim_start_matches(['#', ' ']).to_owned()),
                Some((operation, count)) => {
                    let count = count.trim().parse();
                    counted.push((operation.to_owned(), count.map_err(|_| format!("not a number: {line}"))?));
                }
                None => return Err(format!("neither a tool nor a figure: {line}")),
            }
        }
        Ok(Self { tools, counted })
    }

    fn of(&self, operation: &str) -> Option<u64> {
        self.counted.iter().find(|(name, _)| name == operation).map(|&(_, count)| count)
    }

    /// Compares each count with the corresponding count in `baseline`.
    pub(crate) fn against(&self, baseline: &Self) -> Vec<Verdict> {
        let verdict = |(operation, now): &(String, u64)| Verdict {
            operation: operation.clone(),
            now: *now,
            then: baseline.of(operation),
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
    now: u64,
    then: Option<u64>,
}

impl Verdict {
    /// Returns the change in the instruction count, in percent.
    fn change(&self) -> Option<f64> {
        self.then.map(|then| (self.now as f64 / then.max(1) as f64 - 1.0) * 100.0)
    }

    pub(crate) fn is_good(&self) -> bool {
        self.then.is_some_and(|then| 100 * self.now.abs_diff(then) <= TOLERANCE * then)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, now, .. } = self;
        let Some((change, then)) = self.change().zip(self.then) else {
            return write!(f, "{operation:52} {now:>9}  IS NOT IN THE BASELINE");
        };

        // Adding 0.0 turns -0.0 into 0.0.
        let shown = (change * 10.0).round() / 10.0 + 0.0;
        write!(f, "{operation:52} {now:>9}  {shown:>+6.1} % of {then}")?;
        match self.now > then {
            _ if self.is_good() => Ok(()),
            true => write!(f, "  TAKES MORE THAN IT DID"),
            false => write!(f, "  takes less than it did: the baseline is to keep that"),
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
    fn what_is_checked_in_can_be_read_and_is_written_alike() {
        let baseline = Baseline::read().unwrap();
        assert_eq!(baseline.to_string(), fs::read_to_string(Baseline::file()).unwrap());
        assert!(!baseline.tools.is_empty() && !baseline.counted.is_empty());
    }

    #[test]
    fn ten_percent_are_let_pass_and_no_more() {
        let baseline = figures(&[("parse", 1_000), ("encode", 1_000), ("push", 1_000), ("take", 1_000)]);
        let now = figures(&[("parse", 1_100), ("encode", 1_101), ("push", 900), ("take", 899), ("new", 7)]);

        let verdicts = now.against(&baseline);

        assert_eq!(
            verdicts.iter().map(Verdict::is_good).collect::<Vec<_>>(),
            [true, false, true, false, false]
        );

        let said = [1, 3, 4].map(|index: usize| verdicts[index].to_string());
        assert!(
            said[0].starts_with("encode ")
                && said[0].ends_with(" 1101   +10.1 % of 1000  TAKES MORE THAN IT DID"),
            "{said:?}"
        );
        assert!(
            said[1].ends_with(" 899   -10.1 % of 1000  takes less than it did: the baseline is to keep that"),
            "{said:?}"
        );
        assert!(said[2].ends_with(" 7  IS NOT IN THE BASELINE"), "{said:?}");
    }
}

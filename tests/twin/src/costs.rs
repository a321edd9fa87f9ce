//! What a scenario has cost, and by how much that may grow from one release to the next.

use std::fmt;
use std::str::FromStr;

/// A cost may grow by this many percent, and by its [slack](Cost::slack).
const MARGIN_PERCENT: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cost {
    /// Calls that have failed.
    Failed,
    /// Those of them that may have taken effect.
    Ambiguous,
    /// The longest call, in milliseconds.
    Longest,
    /// The time of all calls together, in seconds. Unlike the longest call, it shows a delay that comes again and again.
    Waited,
    /// Attempts to connect.
    Dials,
    /// Requests that have reached a handler.
    Requests,
}

impl Cost {
    pub(crate) const ALL: [Self; 6] =
        [Self::Failed, Self::Ambiguous, Self::Longest, Self::Waited, Self::Dials, Self::Requests];

    /// The highest cost that is not worse than `old`.
    pub(crate) fn limit(self, old: u64) -> u64 {
        old + old * MARGIN_PERCENT / 100 + self.slack()
    }

    /// What chance can add to a small cost, such as one call more that is under way when the fault begins.
    fn slack(self) -> u64 {
        match self {
            Self::Failed | Self::Ambiguous | Self::Waited => 2,
            Self::Longest | Self::Dials | Self::Requests => 20,
        }
    }
}

/// The value of each cost, in the order of [`Cost::ALL`].
#[derive(Debug, Default)]
pub(crate) struct Costs([u64; Cost::ALL.len()]);

impl Costs {
    pub(crate) fn get(&self, cost: Cost) -> u64 {
        self.0[cost as usize]
    }

    pub(crate) fn set(&mut self, cost: Cost, value: u64) {
        self.0[cost as usize] = value;
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Cost::ALL.map(|cost| format!("{cost:?}={}", self.get(cost))).join(" "))
    }
}

impl FromStr for Costs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut costs = Self::default();
        for cost in Cost::ALL {
            let name = format!("{cost:?}=");
            let value = text.split(' ').find_map(|field| field.strip_prefix(&name)?.parse().ok());
            costs.set(cost, value.ok_or_else(|| format!("`{text}` has no number for {cost:?}"))?);
        }
        Ok(costs)
    }
}

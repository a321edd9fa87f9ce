//! The costs of a scenario, and how much they may grow from one release to the next.

use std::fmt;
use std::str::FromStr;

/// A cost may grow by this percentage, plus its [slack](Cost::slack).
const MARGIN_PERCENT: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cost {
    /// The number of failed calls.
    Failed,
    /// The number of failed calls that may have taken effect.
    Ambiguous,
    /// The duration of the longest call, in milliseconds.
    Longest,
    /// The total duration of all calls, in seconds. Unlike `Longest`, this reveals a recurring delay.
    Waited,
    /// The number of connection attempts.
    Dials,
    /// The number of requests that reached a handler.
    Requests,
}

impl Cost {
    pub(crate) const ALL: [Self; 6] =
        [Self::Failed, Self::Ambiguous, Self::Longest, Self::Waited, Self::Dials, Self::Requests];

    /// Returns the highest value that does not count as a regression from `old`.
    pub(crate) fn limit(self, old: u64) -> u64 {
        old + old * MARGIN_PERCENT / 100 + self.slack()
    }

    /// Returns the allowance for noise in a small cost, such as one extra call in flight when the fault
    /// begins.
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

//! The calls that a protocol makes to the simulator. The simulator itself, and all other tools for tests,
//! require the `testing` feature.

/// The functions that production code can call, as they behave outside a simulation.
pub mod sim {
    use std::fmt::{Debug, Display};
    use std::ops::RangeBounds;

    use crate::util::entropy;

    /// Does nothing. In a simulation, fails the run if a host has reported a different value for this key.
    #[inline]
    pub fn agree(_key: impl Debug, _value: impl Debug) {}

    /// Does nothing. In a simulation, records that a rare state was reached.
    #[inline]
    pub fn reached(_state: &str) {}

    /// Does nothing. In a simulation, adds to a counter in the report.
    #[inline]
    pub fn count(_name: &str, _amount: u64) {}

    /// Does nothing. In a simulation, writes a line to the trace and diagram.
    #[inline]
    pub fn note(_text: impl Display) {}

    /// Returns a random number, which is not suitable for cryptography. In a simulation, it is derived from
    /// the seed.
    ///
    /// # Panics
    ///
    /// Panics if the range is empty.
    #[track_caller]
    pub fn random(range: impl RangeBounds<u64>) -> u64 {
        entropy::rng().u64(range)
    }

    /// Returns `true` with this probability, from 0 to 1. It draws from the same source as [`random`].
    pub fn chance(probability: f64) -> bool {
        entropy::rng().f64() < probability
    }
}

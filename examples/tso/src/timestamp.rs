//! The timestamp type and its bit layout.

use std::fmt;

/// The maximum number of timestamps per call.
pub(crate) const MAX_BATCH: u32 = 1 << 16;

/// The number of bits in the counter within a millisecond.
pub(crate) const LOGICAL_BITS: u32 = 18;
/// The last representable millisecond, which is in the year 4199.
pub(crate) const MAX_PHYSICAL: u64 = (1 << (64 - LOGICAL_BITS)) - 1;

/// A totally ordered timestamp. The upper 46 bits are milliseconds since 1970, and the lower 18 bits are a
/// counter within the millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Creates a timestamp from its 64-bit representation.
    pub const fn from_raw(raw: u64) -> Self {
        Self(raw)
    }

    /// Returns the 64-bit representation.
    pub const fn raw(self) -> u64 {
        self.0
    }

    /// Returns the milliseconds since 1970, which come from the leader's clock or its fence.
    pub const fn physical(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Returns the counter within the millisecond, from 0 to 262,143.
    pub const fn logical(self) -> u32 {
        (self.0 & ((1 << LOGICAL_BITS) - 1)) as u32
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Returns the first timestamp of a millisecond, or `None` if the millisecond is beyond `MAX_PHYSICAL`.
pub(crate) fn first_of(physical: u64) -> Option<u64> {
    (physical <= MAX_PHYSICAL).then_some(physical << LOGICAL_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_into_physical_and_logical_parts() {
        let stamp = Timestamp::from_raw(first_of(50_000).unwrap() + 7);
        assert_eq!(stamp.physical(), 50_000);
        assert_eq!(stamp.logical(), 7);

        assert_eq!(Timestamp::from_raw(u64::MAX).logical(), (1 << 18) - 1);
        assert_eq!(first_of(MAX_PHYSICAL + 1), None);
    }
}

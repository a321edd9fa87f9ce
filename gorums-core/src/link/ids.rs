//! Identifiers for a link's channels, streams, targets and queued requests.

use std::num::NonZeroU64;

use crate::util::ordered::sort_key;

/// Identifies a channel within its pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ordinal(pub(crate) u32);

sort_key!(Ordinal, 32, |ordinal| ordinal.0);

/// Identifies a stream within its channel. Each new stream has a higher epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epoch(pub(crate) u32);

/// Identifies a node within one call: its index among the nodes of that call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target(u32);

impl Target {
    #[inline]
    pub(crate) const fn at(index: usize) -> Self {
        Self(index as u32)
    }

    /// Returns the targets of a call to `node_count` nodes, in order.
    #[inline]
    pub(crate) fn all(node_count: usize) -> impl Iterator<Item = Self> {
        (0..node_count).map(Self::at)
    }

    #[inline]
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// Identifies a request within its queue. Places increase in queue order, and a request keeps its place when
/// it is resent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(NonZeroU64);

// No queue will ever accept 2^63 requests.
sort_key!(Place, 63, |place| place.0.get());

impl Place {
    /// Returns the place for a request that is accepted after `earlier` other requests.
    #[inline]
    pub(crate) fn after(earlier: u64) -> Self {
        Self(NonZeroU64::MIN.saturating_add(earlier))
    }

    /// Returns how many requests the queue accepted before this one.
    #[inline]
    pub(crate) fn requests_before(self) -> u64 {
        self.0.get() - 1
    }
}

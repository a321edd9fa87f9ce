//! The targets of a call, as the table of calls knows them: by the ordinals of their channels.

use std::sync::Arc;

use tokio::time::Instant;

use crate::link::admission::{GateCache, Gates, Ticket};
use crate::link::endpoint::Endpoint;

/// One channel that a call uses.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) ordinal: u32,
    pub(crate) endpoint: Arc<Endpoint>,
}

/// The targets of a call, in order.
///
/// Aligned, so that the reference count, which each call changes, has a cache line of its own.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Roster {
    targets: Vec<Target>,
    /// Ordinals and the indices of their targets, sorted by ordinal.
    by_ordinal: Vec<(u32, usize)>,
    gates: GateCache,
}

impl Roster {
    pub(crate) fn new(targets: Vec<Target>) -> Arc<Self> {
        let mut by_ordinal: Vec<_> = targets.iter().map(|target| target.ordinal).zip(0..).collect();
        by_ordinal.sort_unstable();
        Arc::new(Self { targets, by_ordinal, gates: GateCache::default() })
    }

    /// Admits or refuses a call on these targets.
    #[inline(always)]
    pub(crate) fn admit(
        &self,
        gates: &Gates,
        method: &'static str,
        now: Instant,
        deadline: Instant,
    ) -> Ticket {
        let ordinals = || self.by_ordinal.iter().map(|(ordinal, _)| *ordinal).collect();
        self.gates.enter(gates, method, ordinals, now, deadline)
    }

    #[inline]
    pub(crate) fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The index of the target with this ordinal.
    #[inline]
    pub(crate) fn position(&self, ordinal: u32) -> Option<usize> {
        // The nodes of most configurations are the first ones of their pool.
        if self.targets.get(ordinal as usize).is_some_and(|target| target.ordinal == ordinal) {
            return Some(ordinal as usize);
        }
        let found = self.by_ordinal.binary_search_by_key(&ordinal, |&(ordinal, _)| ordinal).ok()?;
        Some(self.by_ordinal[found].1)
    }
}

//! A call's targets, which the call table identifies by their channel ordinals.

use std::sync::Arc;

use crate::link::endpoint::Endpoint;
use crate::link::ids::{Ordinal, Target};
use crate::overload::admission::{Candidate, GateCache, Gates, Ticket};
use crate::util::ordered::sort_by_key;

/// One channel that a call uses.
#[derive(Clone, Debug)]
pub(crate) struct TargetChannel {
    pub(crate) ordinal: Ordinal,
    pub(crate) endpoint: Arc<Endpoint>,
}

/// The targets of a call, in order.
///
/// The alignment gives the `Arc`'s reference count its own cache line, because every call modifies it.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Roster {
    targets: Vec<TargetChannel>,
    /// Ordinals and their targets, sorted by ordinal.
    by_ordinal: Vec<(Ordinal, Target)>,
    admission_gates: GateCache,
}

impl Roster {
    pub(crate) fn new(targets: Vec<TargetChannel>) -> Arc<Self> {
        let mut by_ordinal: Vec<_> =
            targets.iter().map(|target| target.ordinal).zip(Target::all(targets.len())).collect();
        sort_by_key(&mut by_ordinal, |(ordinal, _)| *ordinal);
        Arc::new(Self { targets, by_ordinal, admission_gates: GateCache::default() })
    }

    /// Admits or rejects a call to these targets.
    #[inline]
    pub(crate) fn admit(&self, gates: &Gates, call: &Candidate) -> Ticket {
        self.admission_gates.admit_or_reject(gates, || self.ordinals(), call)
    }

    /// Returns the most recent method that the given `each` function called and found to be overloaded, if
    /// any.
    pub(crate) fn overloaded_nested_method(
        &self,
        gates: &Gates,
        function_type_name: &'static str,
    ) -> Option<&'static str> {
        self.admission_gates.overloaded_nested_method(gates, function_type_name, || self.ordinals())
    }

    fn ordinals(&self) -> Vec<u32> {
        self.by_ordinal.iter().map(|(ordinal, _)| ordinal.0).collect()
    }

    pub(crate) fn target_channels(&self) -> &[TargetChannel] {
        &self.targets
    }

    /// Returns the target that uses the given channel.
    #[inline]
    pub(crate) fn target_of(&self, ordinal: Ordinal) -> Option<Target> {
        // Fast path: in most configurations, a node's ordinal equals its index among the targets.
        if self.targets.get(ordinal.0 as usize).is_some_and(|target| target.ordinal == ordinal) {
            return Some(Target::at(ordinal.0 as usize));
        }
        self.binary_search_target(ordinal)
    }

    fn binary_search_target(&self, ordinal: Ordinal) -> Option<Target> {
        let found = self.by_ordinal.binary_search_by_key(&ordinal, |&(ordinal, _)| ordinal).ok()?;
        Some(self.by_ordinal[found].1)
    }
}

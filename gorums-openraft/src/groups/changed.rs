//! Warns about entries that a follower may decode differently from the leader's original.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use super::wire::GroupId;

/// Counts the entries that may not survive a serialization round trip unchanged. The change may be
/// intentional, so these entries are still replicated, and warnings are logged at exponentially increasing
/// intervals.
#[derive(Debug, Default)]
pub(super) struct ChangedEntries(AtomicU64);

impl ChangedEntries {
    pub(super) fn record(&self, group: GroupId, entry: impl Display, cause: &str) {
        let count = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(
                count,
                "entry {entry} of group {group} may differ between leader and follower: {cause}"
            );
        }
    }
}

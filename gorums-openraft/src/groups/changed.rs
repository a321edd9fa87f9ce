//! Warns of entries that a follower does not read as its leader has them.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use super::wire::GroupId;

/// Counts such entries. The change may be intended, so they are replicated, and the warnings become ever rarer.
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

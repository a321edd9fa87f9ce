//! How the replies of several servers are combined.
//!
//! Calls wait for a majority. Any two majorities have a server in common, so a read reaches at least one of
//! the servers that stored the latest write.

use std::error::Error;

use gorums::{Decision, NodeError, NodeId, QuorumFunction, ReplySet, Versioned};

use crate::cli::demo::proto::{ReadResponse, WriteResponse};
use crate::cli::demo::store::{self, version};

/// Returns the number of nodes that make up a majority of `size`.
pub(crate) fn majority(size: usize) -> usize {
    size / 2 + 1
}

/// Orders replies by timestamp. A reply without a value counts as the oldest. Ties are broken by the greater
/// value, so that all readers choose the same one.
impl Versioned for ReadResponse {
    type Version = (bool, store::Version, String);

    fn version(&self) -> Self::Version {
        (self.ok, version(self.time), self.value.clone())
    }
}

/// The quorum function for writes, which checks whether a majority stored the value.
#[derive(Debug)]
pub(crate) struct MajorityStored;

/// The outcome of a quorum write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    /// A majority has the value.
    Written,
    /// A majority replied, but too many nodes already had a newer value.
    Outdated {
        /// The nodes with a newer value, sorted by id.
        newer: Vec<NodeId>,
    },
}

impl QuorumFunction<WriteResponse> for MajorityStored {
    type Output = WriteOutcome;

    fn decide(&mut self, replies: &mut ReplySet<WriteResponse>) -> Decision<WriteOutcome> {
        let rejected = replies.successes().filter(|(_, reply)| !reply.new);
        let mut newer: Vec<_> = rejected.map(|(node, _)| node).collect();
        newer.sort_unstable();
        decide(replies.size(), replies.success_count(), replies.failure_count(), newer)
    }
}

/// Decides the outcome of a write to `size` nodes, given how many have replied or failed so far, and which
/// ones have a `newer` value.
fn decide(size: usize, replied: usize, failed: usize, newer: Vec<NodeId>) -> Decision<WriteOutcome> {
    let needed = majority(size);
    let outstanding = size.saturating_sub(replied + failed);
    let stored = replied.saturating_sub(newer.len());

    if stored >= needed {
        Decision::Reached(WriteOutcome::Written)
    } else if stored + outstanding >= needed {
        Decision::Pending
    } else if replied >= needed {
        Decision::Reached(WriteOutcome::Outdated { newer })
    } else if replied + outstanding >= needed {
        Decision::Pending
    } else {
        Decision::Impossible
    }
}

/// Formats a node's error, including its cause if there is one.
pub(crate) fn reason(error: &NodeError) -> String {
    let kind = match error.status() {
        // A nested call's status has one line per node, but the error's `Display` would join them into one.
        Some(status) if status.message().contains('\n') => {
            format!("the node answered {:?}: {}", status.code(), status.message())
        }
        _ => error.kind().to_string(),
    };
    match error.source() {
        Some(cause) => format!("{kind}: {cause}"),
        None => kind,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_types::Timestamp;

    fn reply(value: &str, seconds: i64) -> ReadResponse {
        ReadResponse { ok: true, value: value.into(), time: Some(Timestamp { seconds, nanos: 0 }) }
    }

    #[test]
    fn majority_is_more_than_half() {
        let majorities: Vec<_> = (1..=6).map(majority).collect();
        assert_eq!(majorities, [1, 2, 2, 3, 3, 4]);
    }

    #[test]
    fn newer_replies_have_higher_versions() {
        // Even a value from before 1970 is newer than no value.
        let replies = [ReadResponse::default(), reply("ancient", -1), reply("old", 1), reply("new", 2)];
        assert!(replies.is_sorted_by(|old, new| old.version() < new.version()));

        // Ties are broken by value, so that all readers pick the same one.
        assert_ne!(reply("a", 1).version(), reply("b", 1).version());
    }

    #[test]
    fn write_succeeds_only_if_a_majority_stores_it() {
        let node = |id| NodeId::new(id).unwrap();
        let decide = |replied, failed, newer: &[u32]| {
            decide(4, replied, failed, newer.iter().copied().map(node).collect())
        };

        assert_eq!(decide(3, 0, &[]), Decision::Reached(WriteOutcome::Written));
        assert_eq!(decide(4, 0, &[2]), Decision::Reached(WriteOutcome::Written));
        assert_eq!(decide(2, 1, &[]), Decision::Pending);
        assert_eq!(decide(3, 0, &[1]), Decision::Pending);
        assert_eq!(decide(2, 2, &[]), Decision::Impossible);

        let outdated = |newer: &[u32]| {
            let newer = newer.iter().copied().map(node).collect();
            Decision::Reached(WriteOutcome::Outdated { newer })
        };
        assert_eq!(decide(4, 0, &[1, 3]), outdated(&[1, 3]));
        assert_eq!(decide(3, 1, &[1]), outdated(&[1]));

        // After two rejections, the write can no longer succeed, but the outcome is not reported until a
        // majority has replied.
        assert_eq!(decide(2, 0, &[1, 3]), Decision::Pending);
    }
}

//! Storage for the mark, and the classification of its errors.

use std::future::Future;
use std::time::Duration;

use gorums::ErrorClass;
use raft::Consistency;
use tokio::time::Instant;

use crate::mark::{KEY, Mark, Raised};
use crate::proto::LeaderHint;

/// A failure to read or raise the mark. Errors are classified once, and each caller has a policy for each
/// class.
#[derive(Clone, Debug, PartialEq)]
pub enum Trouble {
    /// A retry may succeed, for example shortly after an election. The mark may or may not have been raised.
    Transient(String),
    /// This node is not the leader.
    NotLeader(Option<LeaderHint>),
    /// A later leader has raised the mark.
    Fenced(u64),
    /// Retrying cannot help, or an invariant was violated.
    Permanent(String),
}

impl Trouble {
    /// Classifies an error from the Raft node.
    pub fn of(error: &raft::Error) -> Self {
        match error.class() {
            ErrorClass::SteppedDown => Self::NotLeader(error.leader().map(hint)),
            ErrorClass::Transient => Self::Transient(format!("{error:#}")),
            ErrorClass::Permanent => Self::Permanent(format!("{error:#}")),
        }
    }
}

pub(crate) fn hint(leader: &raft::proto::LeaderHint) -> LeaderHint {
    LeaderHint { node: leader.node, address: leader.address.clone(), epoch: leader.term }
}

/// Durable storage for the mark.
pub trait MarkStore: Send + Sync + 'static {
    /// Reads the mark, or returns `None` if it was never raised. The result reflects every raise, by any
    /// node, that completed before this call.
    fn load(&self) -> impl Future<Output = Result<Option<Mark>, Trouble>> + Send;

    /// Raises the mark, and returns within a bounded time. If this fails or the future is dropped, the mark
    /// may still be raised later.
    fn persist(&self, mark: Mark) -> impl Future<Output = Result<(), Trouble>> + Send;
}

/// Stores the mark in a Raft node's log.
#[derive(Clone, Debug)]
pub struct RaftStore {
    node: raft::Node,
    timeout: Duration,
}

impl RaftStore {
    /// Creates a store whose operations each time out after `timeout`.
    pub fn new(node: raft::Node, timeout: Duration) -> Self {
        Self { node, timeout }
    }
}

impl MarkStore for RaftStore {
    async fn load(&self) -> Result<Option<Mark>, Trouble> {
        let deadline = Instant::now() + self.timeout;
        self.node
            .linearize(Consistency::Linearizable, Some(deadline))
            .await
            .map_err(|error| Trouble::of(&error))?;

        let Some(bytes) = self.node.application_value(KEY).map_err(|error| Trouble::of(&error))? else {
            return Ok(None);
        };
        match Mark::decode(&bytes) {
            Some(mark) => Ok(Some(mark)),
            None => Err(Trouble::Permanent("the stored high-water mark is damaged".into())),
        }
    }

    async fn persist(&self, mark: Mark) -> Result<(), Trouble> {
        let deadline = Instant::now() + self.timeout;
        let reply =
            self.node.propose(mark.encode(), Some(deadline)).await.map_err(|error| Trouble::of(&error))?;

        match Raised::decode(&reply) {
            Raised::Done => Ok(()),
            Raised::Fenced(epoch) => Err(Trouble::Fenced(epoch)),
            Raised::Backwards => Err(Trouble::Permanent(
                "the fence's high-water mark does not exceed an earlier leader's mark".into(),
            )),
            Raised::Malformed => Err(Trouble::Permanent(
                "the state machine does not recognize the command, or its high-water mark is damaged".into(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_raft_errors() {
        let leader = raft::proto::LeaderHint { node: 2, address: "b:1".into(), term: 7 };
        let expected = LeaderHint { node: 2, address: "b:1".into(), epoch: 7 };
        let not_leader = raft::Error::NotLeader { leader: Some(leader) };
        assert_eq!(Trouble::of(&not_leader), Trouble::NotLeader(Some(expected)));

        for error in [raft::Error::OutcomeUnknown, raft::Error::Unconfirmed, raft::Error::Overloaded] {
            assert!(matches!(Trouble::of(&error), Trouble::Transient(_)), "{error}");
        }

        for error in [raft::Error::Stopped("disk".into()), raft::Error::Invalid("what".into())] {
            assert!(matches!(Trouble::of(&error), Trouble::Permanent(_)), "{error}");
        }
    }
}

//! Flaws that make a data directory unusable. The flaw is saved in the log, so that a restart does not hide
//! it.

use crate::storage::{REPLACE, recovery_advice};
use crate::types::{Id, LogId};

/// The reason that a data directory must not participate in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// The log lacks this entry, which the node has acknowledged.
    OldCopy(LogId),
    /// The log contains this entry, but the cluster's history does not.
    Diverged(LogId),
    /// A [recovery](crate::Storage::recover) was started but not finished.
    HalfRecovered,
}

impl Flaw {
    /// Returns the error message for the operator. `program` names the binary in the suggested commands.
    pub(crate) fn explain(self, node: Id, program: &str) -> String {
        match self {
            Self::OldCopy(entry) => format!(
                "node {node} has gone back in time: its directory is an old copy, or its disk has dropped \
                 writes. The log is missing entry {}. {REPLACE}",
                entry.index()
            ),
            Self::Diverged(entry) => format!(
                "node {node} has diverged from its cluster: the leader never had this node's entry {}. This \
                 happens when nodes are restored from copies of different ages. Keep this directory, because \
                 it may have writes that the others lack. To continue with their data, start a node with a \
                 new id, an empty directory and `--join <host:port>`, and run `raft member replace {node} \
                 <new id>=<host:port>`. If they have no majority, {}. To continue with this node's data, \
                 recover this directory even if it is not the newest",
                entry.index(),
                recovery_advice(program)
            ),
            Self::HalfRecovered => format!(
                "the recovery of node {node} was interrupted. If `{program} recover --dry-run` has shown that this directory is \
                 the newest, run `{program} recover` again. Keep the other directories"
            ),
        }
    }
}

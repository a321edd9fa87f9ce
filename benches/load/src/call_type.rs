//! The call types that can be measured.

use std::fmt;

use anyhow::{Result, bail};
use regex::Regex;
use serde::{Deserialize, Serialize};

/// A kind of call, including how many replies it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CallType {
    Rpc,
    QuorumFirst,
    QuorumMajority,
    QuorumAll,
    QuorumThreshold,
    Async,
    Correctable,
    Streaming,
    Unicast,
    UnicastQueued,
    Multicast,
    MulticastQueued,
    Local,
}

impl CallType {
    pub(crate) const ALL: [Self; 13] = [
        Self::Rpc,
        Self::QuorumFirst,
        Self::QuorumMajority,
        Self::QuorumAll,
        Self::QuorumThreshold,
        Self::Async,
        Self::Correctable,
        Self::Streaming,
        Self::Unicast,
        Self::UnicastQueued,
        Self::Multicast,
        Self::MulticastQueued,
        Self::Local,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rpc => "rpc",
            Self::QuorumFirst => "quorum-first",
            Self::QuorumMajority => "quorum-majority",
            Self::QuorumAll => "quorum-all",
            Self::QuorumThreshold => "quorum-threshold",
            Self::Async => "async",
            Self::Correctable => "correctable",
            Self::Streaming => "streaming",
            Self::Unicast => "unicast",
            Self::UnicastQueued => "unicast-queued",
            Self::Multicast => "multicast",
            Self::MulticastQueued => "multicast-queued",
            Self::Local => "local",
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Rpc => "a unary call to the first node",
            Self::QuorumFirst => "a quorum call that waits for the first reply",
            Self::QuorumMajority => "a quorum call that waits for a majority",
            Self::QuorumAll => "a quorum call that waits for all nodes",
            Self::QuorumThreshold => "a quorum call that waits for --quorum-size replies",
            Self::Async => {
                "calls send(), then awaits --quorum-size replies; each caller keeps --pipeline calls in \
                 flight"
            }
            Self::Correctable => "a correctable call that waits for level --quorum-size",
            Self::Streaming => "a streaming call that reads --updates replies from every node",
            Self::Unicast => "a one-way message to the first node; waits until it is handed to the transport",
            Self::UnicastQueued => "a one-way message to the first node; waits until it is queued",
            Self::Multicast => "a one-way message to all nodes; waits until it is handed to every transport",
            Self::MulticastQueued => "a one-way message to all nodes; waits until it is queued",
            Self::Local => "an in-process call to the local node",
        }
    }

    /// Returns whether the call has no reply. One-way calls are counted by how many reach the slowest server.
    pub(crate) fn is_one_way(self) -> bool {
        matches!(self, Self::Unicast | Self::UnicastQueued | Self::Multicast | Self::MulticastQueued)
    }

    /// Returns whether the call goes to a single node.
    pub(crate) fn is_to_one(self) -> bool {
        matches!(self, Self::Rpc | Self::Unicast | Self::UnicastQueued | Self::Local)
    }

    /// Returns how many replies the call waits for.
    pub(crate) fn needed(self, nodes: usize, quorum_size: usize) -> usize {
        match self {
            Self::Rpc | Self::QuorumFirst | Self::Local => 1,
            Self::QuorumMajority => nodes / 2 + 1,
            Self::QuorumAll | Self::Streaming => nodes,
            Self::QuorumThreshold | Self::Async | Self::Correctable => quorum_size,
            Self::Unicast | Self::UnicastQueued | Self::Multicast | Self::MulticastQueued => 0,
        }
    }

    /// Returns the call types whose names match `pattern`.
    pub(crate) fn matching(pattern: &Regex) -> Result<Vec<Self>> {
        let found: Vec<_> = Self::ALL.into_iter().filter(|call| pattern.is_match(call.name())).collect();
        if found.is_empty() {
            let names: Vec<_> = Self::ALL.map(Self::name).to_vec();
            bail!("no call type matches `{pattern}`: expected one of {}", names.join(", "));
        }
        Ok(found)
    }
}

impl fmt::Display for CallType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_call_types_by_regex() {
        let matching = |pattern| CallType::matching(&Regex::new(pattern).unwrap());
        assert_eq!(matching("").unwrap(), CallType::ALL);
        assert_eq!(matching("^quorum-(first|all)$").unwrap(), [CallType::QuorumFirst, CallType::QuorumAll]);

        let error = matching("nothing").unwrap_err().to_string();
        assert!(
            error.starts_with("no call type matches `nothing`: expected one of rpc, quorum-first, "),
            "{error}"
        );
    }

    #[test]
    fn display_names_match_serialized_names() {
        for call in CallType::ALL {
            assert_eq!(serde_json::to_string(&call).unwrap(), format!("\"{call}\""));
        }
    }
}

//! Requests to change the members.

use tonic::Status;

use crate::id::AsNodeId;
use crate::membership::view::Nodes;

/// A membership change to pass to [`Members::change`](crate::membership::Members::change).
///
/// ```
/// use gorums::membership::Change;
///
/// let join = Change::join(4, "10.0.0.4:8080");
/// let leave = Change::leave(1);
/// let replace = Change::replace(2, 5, "10.0.0.5:8080");
/// ```
///
/// A node id is tied to the node's stored data. A node that has lost its data needs a new id, even at its old
/// address.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Change {
    /// The id of the leaving node, or 0 if no node leaves.
    #[prost(uint32, tag = "1")]
    leaves: u32,
    /// The id of the joining node, or 0 if no node joins.
    #[prost(uint32, tag = "2")]
    joins: u32,
    #[prost(string, tag = "3")]
    address: String,
}

impl Change {
    /// Adds a member, or changes the address of an existing one. To move a member, first stop it and restart
    /// it with its data at the new address.
    #[expect(clippy::needless_pass_by_value, reason = "strings and socket addresses are given as they are")]
    pub fn join(id: impl AsNodeId, address: impl ToString) -> Self {
        Self { leaves: 0, joins: id.number(), address: address.to_string() }
    }

    /// Removes a member.
    pub fn leave(id: impl AsNodeId) -> Self {
        Self { leaves: id.number(), ..Self::default() }
    }

    /// Removes the member `old` and adds the node `new`, in one change.
    pub fn replace(old: impl AsNodeId, new: impl AsNodeId, address: impl ToString) -> Self {
        Self { leaves: old.number(), ..Self::join(new, address) }
    }

    /// Returns the members after the change. Applying the same change again has no effect.
    ///
    /// # Errors
    ///
    /// Returns `INVALID_ARGUMENT` if the change cannot be applied to these members.
    pub(super) fn apply(&self, members: &Nodes) -> Result<Nodes, Status> {
        let Self { leaves, joins, address } = self;
        let mut changed = Nodes::new();
        for (id, address) in members.iter().filter(|(id, _)| *id != leaves) {
            changed.insert(*id, address.clone());
        }

        let has_left = !members.contains_key(leaves);
        let has_joined = members.get(joins) == Some(address);
        let reject = |reason: String| Err(Status::invalid_argument(reason));
        if *joins == 0 && (*leaves == 0 || !address.is_empty()) {
            return reject("node id 0 is not allowed: ids start at 1".to_owned());
        }

        if *joins != 0 {
            if *leaves != 0 && has_left && !has_joined {
                return reject(format!("node {leaves} is not a member, so it cannot be replaced"));
            }
            if *leaves != 0 && !has_left && members.contains_key(joins) {
                return reject(format!("node {joins} is already a member: use a new id for the new node"));
            }
            changed.insert(*joins, address.clone());
        }

        if changed.is_empty() {
            return reject(format!("node {leaves} is the last member and cannot leave"));
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::view::View;

    #[test]
    fn changes_are_idempotent_and_atomic() {
        let nodes = |nodes: &[(u32, &str)]| View::first(nodes.iter().copied()).members;
        let members = nodes(&[(1, "a"), (2, "b")]);

        for (change, expected) in [
            (Change::join(3, "c"), Some(nodes(&[(1, "a"), (2, "b"), (3, "c")]))),
            (Change::join(2, "c"), Some(nodes(&[(1, "a"), (2, "c")]))),
            (Change::join(2, "b"), Some(members.clone())),
            (Change::leave(2), Some(nodes(&[(1, "a")]))),
            (Change::leave(3), Some(members.clone())),
            (Change::replace(2, 3, "c"), Some(nodes(&[(1, "a"), (3, "c")]))),
            (Change::replace(3, 2, "b"), Some(members.clone())),
            (Change::replace(3, 4, "d"), None),
            (Change::replace(1, 2, "b"), None),
            (Change::replace(1, 0, "c"), None),
            (Change::leave(0), None),
        ] {
            assert_eq!(change.apply(&members).ok(), expected, "{change:?}");
        }

        assert!(Change::leave(1).apply(&nodes(&[(1, "a")])).is_err(), "the last member cannot leave");
    }
}

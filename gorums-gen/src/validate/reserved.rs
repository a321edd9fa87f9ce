//! Names that a method cannot have, as calls by it would find something else, or nothing for sure.
//!
//! An inherent method hides a trait's method of the same name, and two traits that have it make
//! the call ambiguous.
//!
//! Only the target that a method is meant for counts. A quorum call may be named `state`: to call it on one node, where
//! `Node::state` hides it, one writes `StorageNodeClient::state(&node, request)`.
//!
//! These lists must not grow: a released program may use any other name. New methods go to `ConfigurationExt` and
//! `NodeExt`, where they give way to those of a service.

use crate::model::Target;

/// Methods of `Configuration`.
pub const CONFIGURATION: &[&str] = &[
    "abort",
    "close",
    "contains",
    "difference",
    "extend",
    "is_empty",
    "iter",
    "len",
    "node",
    "node_ids",
    "nodes",
    "only",
    "pending",
    "sorted_by",
    "stats",
    "take",
    "union",
    "wait_connected",
    "with_options",
    "without",
    "without_errors",
    "without_kinds",
];

/// Methods of `Node`.
pub const NODE: &[&str] = &[
    "address",
    "connect_error",
    "id",
    "is_connected",
    "last_error",
    "latency",
    "pending",
    "state",
    "states",
    "stats",
    "with_order_key",
];

/// Methods of the traits that every file has in scope.
pub const PRELUDE: &[&str] = &["clone", "eq", "into", "into_iter", "ne", "to_owned", "to_string", "try_into"];

/// Whose method the name is, if calls on the target cannot have it.
pub(super) fn owner(name: &str, target: Target) -> Option<&'static str> {
    let (names, owner) = match target {
        Target::Configuration => (CONFIGURATION, "Configuration"),
        Target::Node => (NODE, "Node"),
    };
    (names.contains(&name) || PRELUDE.contains(&name)).then_some(owner)
}

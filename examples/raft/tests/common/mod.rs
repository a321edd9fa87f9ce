//! Helpers shared by the tests.
#![allow(missing_docs, unreachable_pub, dead_code, unused_imports, clippy::unwrap_used)]

pub use ::common::testing::{MS, Process, SECOND, alone, alone_blocking, length, percentile, report};
use raft::Node;
pub use test_support::spawn;

/// Returns the value of a node's metric. `name` must match the exported text, including any labels.
pub fn metric(node: &Node, name: &str) -> u64 {
    let text = node.metrics().unwrap();
    let line = text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')));
    let line = line.unwrap_or_else(|| panic!("no {name} in\n{text}"));
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

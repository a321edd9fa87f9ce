//! Checks that quorums intersect.

use crate::id::NodeId;
use crate::quorum::system::QuorumSystem;

/// The maximum number of common nodes to search. The search tries every way to split them in two, which is
/// about a million ways for 20 nodes.
const MAX_COMMON_NODES: usize = 20;

/// Two quorums that have no node in common.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the quorums {:?} and {:?} have no node in common", numbers(first), numbers(second))]
#[non_exhaustive]
pub struct DisjointQuorums {
    /// A set that contains a quorum of the first system and is disjoint from `second`.
    pub first: Vec<NodeId>,
    /// A set that contains a quorum of the second system and is disjoint from `first`.
    pub second: Vec<NodeId>,
}

fn numbers(nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| node.get()).collect()
}

/// The two configurations have more than 20 nodes in common, which is too many to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many common nodes to check: {nodes}, but the limit is {MAX_COMMON_NODES}")]
#[non_exhaustive]
pub struct TooManyNodes {
    /// The number of nodes that the configurations have in common.
    pub nodes: usize,
}

/// Looks for a quorum of one system that does not intersect a quorum of another. Returns `None` if all of
/// them intersect.
///
/// Pass each system with the nodes of its configuration. The two lists can be identical, or describe the
/// membership before and after a change.
///
/// ```
/// use gorums::quorum::disjoint_quorums;
/// use gorums::{NodeId, Quorum};
///
/// // Majorities of four nodes, and of six after two have joined.
/// let nodes = [1, 2, 3, 4, 5, 6].map(|id| NodeId::new(id).unwrap());
/// let found = disjoint_quorums((&Quorum::Majority, &nodes[..4]), (&Quorum::Majority, &nodes))?;
/// assert_eq!(found, None);
/// # Ok::<(), gorums::quorum::TooManyNodes>(())
/// ```
///
/// Systems that only [count](QuorumSystem::count_among) are checked arithmetically, at any size. For others,
/// this tries every partition of the common nodes into two sets. With 20 common nodes, it may take a second.
///
/// # Errors
///
/// [`TooManyNodes`] if it would have to partition more than 20 nodes.
pub fn disjoint_quorums(
    (first, first_nodes): (&impl QuorumSystem, &[NodeId]),
    (second, second_nodes): (&impl QuorumSystem, &[NodeId]),
) -> Result<Option<DisjointQuorums>, TooManyNodes> {
    let (common, only_first): (Vec<_>, Vec<_>) =
        first_nodes.iter().copied().partition(|node| second_nodes.contains(node));
    let only_second: Vec<_> =
        second_nodes.iter().copied().filter(|node| !first_nodes.contains(node)).collect();

    let needed = first.count_among(first_nodes.len()).zip(second.count_among(second_nodes.len()));
    if let Some((first_needed, second_needed)) = needed {
        // Give the second quorum as few of the common nodes as possible, and leave the rest to the first.
        let left = common.len().checked_sub(second_needed.saturating_sub(only_second.len()));
        return Ok(left.filter(|left| only_first.len() + left >= first_needed).map(|left| DisjointQuorums {
            first: [&only_first, &common[..left]].concat(),
            second: [&only_second, &common[left..]].concat(),
        }));
    }

    if common.len() > MAX_COMMON_NODES {
        return Err(TooManyNodes { nodes: common.len() });
    }

    let mut sides = [
        Side { system: first, nodes: first_nodes, chosen: only_first },
        Side { system: second, nodes: second_nodes, chosen: only_second },
    ];
    let found = divide(&mut sides, &common);
    let [first, second] = sides;
    Ok(found.then_some(DisjointQuorums { first: first.chosen, second: second.chosen }))
}

/// One of the two quorums that the search builds.
struct Side<'a> {
    system: &'a dyn QuorumSystem,
    nodes: &'a [NodeId],
    chosen: Vec<NodeId>,
}

/// Tries to assign each node in `rest` to one side so that both sides contain a quorum. Returns whether it
/// succeeded.
fn divide(sides: &mut [Side<'_>; 2], rest: &[NodeId]) -> bool {
    // Prune the search if a side has no quorum even with all remaining nodes.
    for Side { system, nodes, chosen } in &*sides {
        if !system.is_quorum(nodes, &|node| chosen.contains(&node) || rest.contains(&node)) {
            return false;
        }
    }

    let Some((node, rest)) = rest.split_first() else { return true };
    for side in 0..sides.len() {
        sides[side].chosen.push(*node);
        if divide(sides, rest) {
            return true;
        }
        sides[side].chosen.pop();
    }
    false
}

/// A pair of read and write quorum systems in which every write quorum is known to intersect every read
/// quorum and every other write quorum.
///
/// ```
/// use gorums::NodeId;
/// use gorums::quorum::{Grid, QuorumSystem, ReadWrite};
///
/// let [a, b, c, d] = [1, 2, 3, 4].map(|id| NodeId::new(id).unwrap());
/// let grid = Grid::new([[a, b], [c, d]])?;
/// assert!(ReadWrite::new(&[a, b, c, d], grid.rows(), grid.rows().and(grid.columns())).is_ok());
/// assert!(ReadWrite::new(&[a, b, c, d], grid.rows(), grid.columns()).is_err()); // two columns do not intersect
/// # Ok::<(), gorums::quorum::NoGrid>(())
/// ```
///
/// The quorums share at least one node, which is not enough if nodes may lie. In that case, use
/// [`Byzantine`](crate::quorum::Byzantine) quorums, which share a correct node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadWrite<R, W> {
    read: R,
    write: W,
}

/// Why two systems cannot be used for reads and writes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoReadWrite {
    /// A read may miss a write.
    #[error("a read may miss a write: {0}")]
    ReadMissesWrite(DisjointQuorums),
    /// Two write quorums do not intersect.
    #[error("two writes may miss each other: {0}")]
    WritesMiss(DisjointQuorums),
    /// There are too many nodes to check.
    #[error(transparent)]
    TooManyNodes(#[from] TooManyNodes),
}

impl<R: QuorumSystem, W: QuorumSystem> ReadWrite<R, W> {
    /// Checks that, for the given nodes, each read quorum intersects each write quorum, and that write
    /// quorums intersect each other.
    ///
    /// # Errors
    ///
    /// Returns two disjoint quorums, or [`TooManyNodes`] if there are too many nodes to check.
    pub fn new(nodes: &[NodeId], read: R, write: W) -> Result<Self, NoReadWrite> {
        if let Some(found) = disjoint_quorums((&read, nodes), (&write, nodes))? {
            return Err(NoReadWrite::ReadMissesWrite(found));
        }
        if let Some(found) = disjoint_quorums((&write, nodes), (&write, nodes))? {
            return Err(NoReadWrite::WritesMiss(found));
        }
        Ok(Self { read, write })
    }

    /// Returns the system for reads.
    pub fn read(&self) -> &R {
        &self.read
    }

    /// Returns the system for writes.
    pub fn write(&self) -> &W {
        &self.write
    }
}

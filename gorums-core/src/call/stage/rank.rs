//! Ranks nodes for staged calls and failovers. Staged calls refresh the ranking with [latency
//! probes](crate::link::endpoint::latency).

use std::time::Duration;

use tokio::time::Instant;

use super::selection::Order;
use crate::error::NodeErrorKind;
use crate::link::endpoint::state::NodeState;
use crate::link::endpoint::stats::Counters;
use crate::link::node::Node;
use crate::util::ordered::sort_by_key;

/// A node's state and latency at the start of a call.
pub(in crate::call) struct Rank<'a> {
    pub(super) is_unusable: bool,
    /// Whether the node has only ever failed, or its current dial has kept a call waiting.
    has_failed_without_reply: bool,
    pub(super) latency: Option<Duration>,
    counters: &'a Counters,
    /// `None` for one of the user's own clients.
    node: Option<&'a Node>,
}

impl<'a> Rank<'a> {
    pub(in crate::call) fn of(node: &'a Node) -> Self {
        Self { node: Some(node), ..Self::new(is_usable(node), node.counters()) }
    }

    pub(in crate::call) fn new(is_usable: bool, counters: &'a Counters) -> Self {
        // Ignore `Unavailable` errors: they say nothing about how the node performs once it is connected.
        let has_failed =
            || counters.last_error().is_some_and(|error| !matches!(error, NodeErrorKind::Unavailable));
        let latency = counters.latency();
        let has_failed_without_reply = latency.is_none() && has_failed() || counters.has_overdue_dial();
        Self { is_unusable: !is_usable, has_failed_without_reply, latency, counters, node: None }
    }

    /// Returns the network round-trip time, or zero if it is unknown. A busy connection is not pinged, so its
    /// last ping may date from a past fault. The result is therefore capped at the node's average latency,
    /// which stays up to date.
    pub(super) fn round_trip(&self) -> Duration {
        let ping = self.counters.last_ping().unwrap_or_default();
        self.latency.map_or(ping, |latency| ping.min(latency))
    }

    /// Returns how many streams have been opened to the node, or zero for one of the user's own clients.
    pub(super) fn opened_streams(&self) -> u64 {
        self.node.map_or(0, |node| node.channel().endpoint().opened_stream_count())
    }

    pub(super) fn connect_if_idle(&self) {
        if let Some(node) = self.node.filter(|node| node.state() == NodeState::Idle) {
            node.channel().request_connection();
        }
    }

    /// Returns the node's sort key. Nodes with lower keys are asked first.
    pub(super) fn key(&self) -> ((bool, bool), Option<Duration>) {
        let is_failing = self.has_failed_without_reply || self.counters.latency.error_streak.is_failing();
        ((self.is_unusable, is_failing), self.latency)
    }

    /// Like [`key`](Self::key), but ignores recent errors.
    fn key_without_streak(&self) -> ((bool, bool), Option<Duration>) {
        ((self.is_unusable, self.has_failed_without_reply), self.latency)
    }

    /// Records that a call skipped this node in favor of others. Returns whether this node is due for a
    /// latency probe.
    pub(super) fn record_skipped(&self, now: Instant) -> bool {
        !self.is_unusable && self.counters.latency.record_skipped(now)
    }

    pub(super) fn begin_probe(&self, now: Instant) {
        self.counters.latency.begin_probe(now);
    }
}

/// Returns the indices of all nodes except `first`, in the order that a failover asks them.
///
/// A failover never probes latency. It asks one node at a time, so probing a node that is still hung could
/// make the whole call time out (G2). For the same reason, nodes that failed to answer an earlier failover
/// come after the others, with the most recent one last.
///
/// A non-idempotent failover ignores error streaks. It gets past a node that rejects it, but not past a hung
/// node that ranks higher.
pub(in crate::call) fn failover_order(nodes: &[Node], first: &Node, is_idempotent: bool) -> Order {
    let mut order: Order = (0..nodes.len()).collect();
    order.retain(|index| nodes[*index] != *first);
    let key = if is_idempotent { Rank::key } else { Rank::key_without_streak };
    sort_by_key(&mut order, |index| key(&Rank::of(&nodes[*index])));

    // Once a latency probe has run, an improved average no longer shows that a node has recovered. A node
    // with a hung disk may still answer read-only probes, and would then stall a write after every probe.
    let trusts_averages = !nodes.iter().any(|node| node.counters().latency.has_been_probed());
    sort_by_key(&mut order, |index| {
        let node = &nodes[*index];
        (!is_usable(node), node.counters().latency.unanswered_failover(trusts_averages))
    });
    order
}

pub(in crate::call) fn is_usable(node: &Node) -> bool {
    matches!(node.state(), NodeState::Idle | NodeState::Connected)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::link::endpoint::state::Connectivity;

    const MS: Duration = Duration::from_millis(1);

    fn indices_by_rank(nodes: &[Node]) -> Order {
        failover_order(nodes, &Node::detached(1).nodes()[0], true)
    }

    #[test]
    fn ranks_unmeasured_nodes_first_and_unreachable_nodes_last() {
        let nodes = Node::detached(6);
        for (index, latency) in [(0, 30 * MS), (1, 10 * MS), (3, 10 * MS)] {
            nodes.nodes()[index].counters().record_latency(latency);
        }

        let refused = Arc::new(std::io::Error::other("refused"));
        for (index, state) in [
            (0, Connectivity::Up),
            (2, Connectivity::Down { source: refused, since: Instant::now() }),
            (4, Connectivity::Closed),
        ] {
            nodes.nodes()[index].channel().set_connectivity(state);
        }

        assert_eq!(indices_by_rank(nodes.nodes()).to_vec(), [5, 1, 3, 0, 2, 4]);
    }

    /// A node that always fails has no latency, and would otherwise always be asked first.
    #[test]
    fn always_failing_node_ranks_below_responsive_nodes() {
        let nodes = Node::detached(6);
        let fail = |index: usize, kind| nodes.nodes()[index].counters().record_failure(kind);
        let rejected = || NodeErrorKind::Status(tonic::Status::failed_precondition("no"));

        fail(0, rejected());
        for (index, latency) in [(1, 30 * MS), (2, 10 * MS)] {
            nodes.nodes()[index].counters().record_latency(latency);
        }
        fail(2, rejected());
        fail(3, NodeErrorKind::Unavailable);
        nodes.nodes()[4].channel().set_connectivity(Connectivity::Closed);
        assert_eq!(indices_by_rank(nodes.nodes()).to_vec(), [3, 5, 2, 1, 0, 4]);

        // Once node 0 replies, it is ranked by its latency.
        nodes.nodes()[0].counters().record_latency(MS);
        assert_eq!(indices_by_rank(nodes.nodes()).to_vec(), [3, 5, 0, 2, 1, 4]);
    }
}

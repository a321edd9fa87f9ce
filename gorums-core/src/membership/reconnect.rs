//! Finds the nodes that have started since their last dial failed, before a change fails for lack of them.
//!
//! Calls fail at once on a node that is known to be down, until the next dial. That suits a stream of calls. But a change is
//! requested once, and often right after a node has started.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::configuration::Configuration;
use crate::link::dial::DialSettings;
use crate::link::dial::claims::IdSource;
use crate::link::node::Node;
use crate::link::node::directory::Directory;
use crate::membership::seeds::time_left;
use crate::quorum::QuorumSystem;

/// How long a change waits for nodes that are known to be down, and silent. A node that runs connects within a few round trips.
const PATIENCE: Duration = Duration::from_secs(1);
/// It also waits for at most this part of the caller's time, because the caller goes on to the other members.
const SHARE_OF_DEADLINE: u32 = 4;

/// Dials the nodes that are known to be down, if the others contain no quorum. So a dead node delays only a step that would fail.
pub(super) async fn reconnect(
    nodes: &Configuration,
    quorums: &(dyn QuorumSystem + Sync),
    deadline: Option<Instant>,
) {
    let is_down = |node: &Node| node.connect_error().is_some();
    let ids: Vec<_> = nodes.node_ids().collect();
    let has_quorum = || quorums.is_quorum(&ids, &|id| nodes.node(id).is_some_and(|node| !is_down(node)));
    let mut dials = FuturesUnordered::new();
    for node in nodes.iter().filter(|node| is_down(node)) {
        dials.push(redial_if_running(nodes, node));
    }
    let limit = PATIENCE.min(time_left(deadline, Instant::now()) / SHARE_OF_DEADLINE);
    // The step itself reports the nodes that are still down.
    let _ = timeout(limit, async { while !has_quorum() && dials.next().await.is_some() {} }).await;
}

/// Ends the back-off of a node if a server accepts a connection at its address, and waits for the node's next dial.
///
/// The trial has its own connection. Once the back-off has ended, all calls to the node wait for the dial, however long it hangs.
async fn redial_if_running(nodes: &Configuration, node: &Node) {
    let Some(directory) = nodes.members().directory() else { return };
    let settings = DialSettings { connector: directory.lock_for_adding().connector.clone(), callbacks: None };
    // In a directory of its own, no other configuration takes the trial for the node. As a seed, it accepts any server, so that
    // the node's own dial reports a wrong one.
    let apart = Directory::new(nodes.pool().clone(), IdSource::Seed, settings.clone());
    let trial = apart.add_remote(&settings, node.id(), node.address(), IdSource::Seed);
    if Configuration::from_nodes(nodes.pool().clone(), vec![trial]).wait_connected().await.is_ok() {
        node.redial_if_unreachable();
        let _ = nodes.only([node.id()]).wait_connected().await;
    }
}

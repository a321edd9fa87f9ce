//! Selects the links that a network fault hits.

use fastrand::Rng;

use super::draw::weighted;
use super::trigger::Cue;
use crate::testing::sim::host::Host;
use crate::testing::sim::script::{Sim, names};

/// The probability that a node that is cut off from its peers can still reach its clients, and so can give
/// them stale replies.
const CLIENTS_SPARED_SHARE: f64 = 0.9;

/// A set of directed links.
pub(super) struct Scope {
    /// The sender and receiver of each link.
    pub(super) links: Vec<(Host, Host)>,
    /// A description, such as `from node1 to node2, node3`.
    pub(super) text: String,
}

#[derive(Clone, Copy)]
enum Shape {
    /// All links to the victim's peers.
    Isolation,
    /// The links to all but one of the victim's peers, so that a call reaches only a minority.
    Minority,
    /// The link that carried the message that triggered the fault.
    Call,
    Random,
}

impl Scope {
    pub(super) fn one_way(senders: &[Host], receivers: &[Host]) -> Self {
        let links = senders.iter().flat_map(|from| receivers.iter().map(|to| (from.clone(), to.clone())));
        Self { links: links.collect(), text: format!("from {} to {}", names(senders), names(receivers)) }
    }

    pub(super) fn between(first: &[Host], second: &[Host]) -> Self {
        let links = [Self::one_way(first, second).links, Self::one_way(second, first).links].concat();
        Self { links, text: format!("between {} and {}", names(first), names(second)) }
    }

    /// Returns all links between a node and the other nodes that it talks to, or `None` if there are none.
    pub(super) fn among_nodes(sim: &Sim, victim: &Host) -> Option<Self> {
        let peers = sim.hosts_where(|peer| !peer.is_client() && sim.world.have_talked(victim, peer));
        (!victim.is_client() && !peers.is_empty())
            .then(|| Self::between(std::slice::from_ref(victim), &peers))
    }

    /// Returns all of a node's links. If nodes call one another, the links to clients are excluded, so that
    /// the node can give them stale replies.
    pub(super) fn isolating(sim: &Sim, victim: &Host) -> Self {
        let peers = sim.hosts_where(|peer| peer != victim && (!peer.is_client() || !sim.world.nodes_talk()));
        Self::between(std::slice::from_ref(victim), &peers)
    }

    /// Returns the links from the caller to every node except the one that its call has already reached.
    pub(super) fn rest_of_call(sim: &Sim, cue: &Cue) -> Self {
        let nodes = sim.hosts_where(|node| !node.is_client() && *node != cue.server && *node != cue.caller);
        Self::one_way(std::slice::from_ref(&cue.caller), &nodes)
    }

    /// Picks some of the victim's links at random, in one or both directions.
    pub(super) fn draw(rng: &mut Rng, sim: &Sim, victim: &Host, cue: Option<&Cue>) -> Self {
        let mut peers = sim.hosts_where(|peer| peer != victim);

        // A fault between hosts that never communicate would be wasted.
        if let Some(cue) = cue {
            prefer(&mut peers, |peer| sim.world.have_talked(victim, peer));
            return Self::around_call(rng, victim, peers, cue);
        }

        prefer(&mut peers, |peer| sim.world.links.lock().are_connected(victim.id, peer.id));
        match rng.usize(0..4) {
            0 => {}
            1 if !victim.is_client() && peers.iter().any(|peer| !peer.is_client()) => {
                peers.retain(|peer| !peer.is_client());
            }
            1 | 2 => peers.retain(|_| rng.bool()),
            _ => peers = rng.choice(peers).into_iter().collect(),
        }
        Self::directed(rng.usize(0..4), victim, &peers)
    }

    fn around_call(rng: &mut Rng, victim: &Host, mut peers: Vec<Host>, cue: &Cue) -> Self {
        let shapes = [(6, Shape::Isolation), (2, Shape::Minority), (1, Shape::Call), (1, Shape::Random)];
        // A client that cannot reach any node would just wait, so clients are rarely isolated.
        let shapes_at_client =
            [(1, Shape::Isolation), (6, Shape::Minority), (1, Shape::Call), (2, Shape::Random)];
        let shape = *weighted(rng, if victim.is_client() { &shapes_at_client } else { &shapes });

        let direction = rng.usize(0..6);
        let spares_clients = rng.f64() < CLIENTS_SPARED_SHARE;
        if spares_clients && matches!(shape, Shape::Isolation | Shape::Minority) {
            prefer(&mut peers, |peer| !peer.is_client());
        }

        // Order the peers randomly, but with the other end of the call first.
        rng.shuffle(&mut peers);
        peers.sort_by_key(|peer| *peer != cue.caller && *peer != cue.server);
        match shape {
            Shape::Minority if peers.len() > 1 => drop(peers.remove(0)),
            Shape::Isolation | Shape::Minority => {}
            Shape::Call => peers.truncate(1),
            Shape::Random => peers.retain(|_| rng.bool()),
        }

        peers.sort_by_key(|peer| peer.id);
        Self::directed(direction, victim, &peers)
    }

    /// Returns the links from the victim if `direction` is 0, those to the victim if it is 1, and both
    /// otherwise.
    fn directed(direction: usize, victim: &Host, peers: &[Host]) -> Self {
        let own = std::slice::from_ref(victim);
        match direction {
            0 => Self::one_way(own, peers),
            1 => Self::one_way(peers, own),
            _ => Self::between(own, peers),
        }
    }
}

/// Keeps only the preferred hosts, unless there are none.
pub(super) fn prefer(hosts: &mut Vec<Host>, is_preferred: impl Fn(&Host) -> bool) {
    if hosts.iter().any(&is_preferred) {
        hosts.retain(is_preferred);
    }
}

//! The nodes that a client knows, and who of them leads.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::addresses::with_member;
use gorums::{Configuration, Node};
use rand::RngExt;
use tokio::time::Instant;

use crate::chance::Chance;
use crate::client::binding::ClusterBinding;
use crate::proto::LeaderHint;

/// For how long a leader that did not answer is asked through other nodes: they may reach it.
const DETOUR: Duration = Duration::from_secs(5);

/// What a client knows of the cluster. All connections have the options that the client was made with: a hint cannot lead
/// from TLS to none.
#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) binding: ClusterBinding,
    chance: Chance,
    known: Mutex<Known>,
    next: AtomicUsize,
}

#[derive(Debug)]
struct Known {
    configuration: Configuration,
    leader: Option<Node>,
    /// Hints of earlier terms are not followed any more.
    term: u64,
    /// The last leader that did not answer, and when that was.
    silent: Option<(Node, Instant)>,
    /// The last node that has forwarded a call. In a partition, it may be the only one that reaches the leader.
    relay: Option<Node>,
}

impl Directory {
    pub(crate) fn new(configuration: Configuration, seed: u64, timeout: Duration) -> Self {
        let binding = ClusterBinding::new(configuration.clone(), timeout);
        let chance = Chance::new(seed ^ 1);
        let next = AtomicUsize::new(chance.rng().random_range(0..configuration.len().max(1)));
        Self {
            binding,
            chance,
            known: Mutex::new(Known { configuration, leader: None, term: 0, silent: None, relay: None }),
            next,
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Who leads, as far as is known.
    pub(crate) fn leader(&self) -> Option<Node> {
        self.known().leader.clone()
    }

    /// Follows a hint. False if it says nothing new.
    pub(crate) fn learn(&self, hint: &LeaderHint) -> bool {
        let mut known = self.known();
        if hint.term < known.term {
            return false;
        }
        let is_new = known.leader.as_ref().is_none_or(|leader| leader.address() != hint.address);
        let at_address = known.configuration.iter().find(|node| node.address() == hint.address).cloned();
        let node = at_address.filter(|_| known.configuration.node(hint.node).is_some()).or_else(|| {
            // One that joined later.
            let extended = with_member(&known.configuration, hint.node, &hint.address);
            known.configuration = extended.ok()?;
            known.configuration.node(hint.node).cloned()
        });
        known.leader = node;
        known.term = hint.term;
        is_new && known.leader.is_some()
    }

    /// The last node that has forwarded a call, unless it has failed since.
    pub(crate) fn relay(&self) -> Option<Node> {
        self.known().relay.clone()
    }

    pub(crate) fn remember_relay(&self, node: Node) {
        self.known().relay = Some(node);
    }

    /// Does not go to this node as the leader or the relay any more, until a hint or a success says so again.
    pub(crate) fn forget(&self, node: &Node) {
        let mut known = self.known();
        known.relay.take_if(|relay| relay == node);
        if known.leader.as_ref() == Some(node) {
            known.silent = known.leader.take().map(|leader| (leader, Instant::now()));
        }
    }

    /// Whether the leader that a hint names did not answer a moment ago.
    pub(crate) fn is_silent(&self, hint: &LeaderHint) -> bool {
        let known = self.known();
        known
            .silent
            .as_ref()
            .is_some_and(|(leader, since)| leader.address() == hint.address && since.elapsed() < DETOUR)
    }

    /// A duration between half of this and this.
    pub(crate) fn jitter(&self, longest: Duration) -> Duration {
        longest.mul_f64(self.chance.rng().random_range(0.5..1.0))
    }

    /// One node after the other.
    pub(crate) fn next(&self) -> Node {
        let known = self.known();
        let nodes = known.configuration.nodes();
        nodes[self.next.fetch_add(1, Relaxed) % nodes.len()].clone()
    }

    /// A configuration of each node alone, beginning with the next one.
    pub(crate) fn each(&self) -> impl Iterator<Item = Configuration> + use<> {
        let all = self.known().configuration.clone();
        let first = self.next.fetch_add(1, Relaxed) % all.len();
        (first..all.len()).chain(0..first).map(move |index| all.only([all.nodes()[index].id()]))
    }

    pub(crate) fn node(&self, id: u32) -> Option<Node> {
        self.known().configuration.node(id).cloned()
    }

    pub(crate) fn nodes(&self) -> Vec<(u32, String)> {
        self.known().configuration.iter().map(|node| (node.id().get(), node.address().to_owned())).collect()
    }

    pub(crate) async fn close(&self) {
        let configuration = self.known().configuration.clone();
        configuration.close().await;
    }
}

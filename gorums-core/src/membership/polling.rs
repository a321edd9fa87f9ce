//! Polls the other members for newer views, so that a node finds out if it was removed while it was down or
//! cut off.
//!
//! The members tell a removed node only once, and then forget it. Callers with the old view have no reason to
//! doubt its replies either, so the node has to ask. It keeps serving in the meantime: if it waited for an
//! answer, so would every node of a cluster that restarts as a whole.
//!
//! A single answer is proof, because a member only holds views that were agreed on.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::configuration::{Configuration, QuorumTarget};
use crate::error::NodeError;
use crate::link::calls::entry::Entry;
use crate::link::calls::options::Retry;
use crate::link::endpoint::state::NodeState;
use crate::link::node::Node;
use crate::membership::lineage::Relation;
use crate::membership::member::Member;
use crate::membership::messages::VIEW;
use crate::membership::reconnect::is_running;
use crate::membership::view::View;
use crate::observe::CallOutcome;
use crate::server::peers::registry::Registry;
use crate::util::task::boxed;

/// The time between polls. It trades how long a removed node serves stale data against idle traffic.
const INTERVAL: Duration = Duration::from_secs(2);
/// How many peers each poll asks. They take turns, so that a node's traffic does not grow with the cluster.
const FANOUT: usize = 3;
/// How long a poll waits for a peer. This allows for a slow link, but a hung peer delays the next poll.
const PATIENCE: Duration = Duration::from_secs(5);

impl Member {
    /// Spawns the task that polls the other members, which ends when the server shuts down.
    pub(super) fn start_polling(self: &Arc<Self>, registry: &Registry) {
        // A server may be built outside a runtime, but the members' connections always have one.
        let nodes = self.members.configuration();
        let Some(runtime) = Handle::try_current().ok().or_else(|| nodes.pool().home_runtime().cloned())
        else {
            return;
        };
        let _runtime = runtime.enter();

        let closing = registry.pool().closing().clone();
        // Each node starts at a different peer, to spread the load.
        let polling = boxed(poll_repeatedly(Arc::downgrade(self), self.id as usize));
        registry.pool().spawn(async move { _ = closing.run_until_cancelled(polling).await });
    }

    /// Asks a few peers, starting at position `first`, and learns any newer view that they have.
    async fn poll(&self, first: usize) -> Result<(), Status> {
        let nodes = self.members.configuration();
        let peers: Vec<_> = nodes.iter().filter(|node| node.id() != self.id).collect();

        let asked = peers.len().min(FANOUT);
        let turns = (0..asked).map(|offset| peers[first.wrapping_add(offset) % peers.len()]);
        let mut answers: FuturesUnordered<_> = turns.map(|peer| self.ask_peer(&nodes, peer)).collect();

        let mut answered = 0;
        let mut failures = Vec::new();
        while let Some(answer) = answers.next().await {
            match answer {
                Some(Ok(view)) => {
                    answered += 1;
                    self.learn_if_newer(view).await?;
                }
                Some(Err(error)) => failures.push(error),
                None => {}
            }
        }

        // The silent peers may have been replaced too, by nodes that only the seeds lead to.
        if 2 * answered < asked {
            self.members.rediscover(&failures, None).await;
        }
        self.learn_if_newer(self.members.view()).await
    }

    /// Asks `peer` for its view. Returns `None` if it does not answer in time, or has never been used and is down.
    async fn ask_peer(&self, nodes: &Configuration, peer: &Node) -> Option<Result<View, NodeError>> {
        // A failed dial would start the peer's backoff, and fail the application's first calls to a member
        // that has merely started later. A system dials its members regardless.
        let is_unused = peer.state() == NodeState::Idle && !self.is_in_system();
        if is_unused && timeout(PATIENCE, is_running(nodes, peer)).await == Ok(false) {
            return None;
        }

        // The request carries no epoch, so that it has no effect on the peer, which may be in another cluster.
        let target = Configuration::from_nodes(nodes.pool().clone(), vec![peer.clone()]);
        let options = peer.call_options().map_or_default(|options| (**options).clone());
        let options = options.timeout(2 * PATIENCE).wait_for_ready(false).retry(Retry::up_to(1));

        // Nobody waits for a poll, so keep it from counting as a failed call while the peer is down.
        let mut replies = QuorumTarget::quorum_call(&target.with_options(options), &VIEW, ()).send();
        replies.flight_mut().record_outcome(CallOutcome::Ended);
        replies.flight_mut().with_entry(Entry::exclude_from_node_health);

        // Give up before the deadline, which would count as the peer's error. The poll may only be waiting behind
        // one of the application's requests.
        Some(timeout(PATIENCE, replies.next()).await.ok()??.result)
    }

    /// Learns `view` if it is a later view of this node's cluster.
    async fn learn_if_newer(&self, view: View) -> Result<(), Status> {
        let own = self.view();
        if view.epoch > own.epoch && own.strict_relation(&view) == Relation::Same {
            self.learn(view).await?;
        }
        Ok(())
    }
}

/// Polls until the member is dropped. `first` is the position of the first peer to ask.
async fn poll_repeatedly(member: Weak<Member>, mut first: usize) {
    let mut is_failing = false;

    loop {
        let next_round = sleep(INTERVAL);
        let Some(member) = member.upgrade() else { return };

        // A node outside its view serves nothing, and is told if it is added.
        if member.view().contains(member.id) {
            let polled = member.poll(first).await;
            first = first.wrapping_add(FANOUT);

            if let Err(error) = &polled
                && !is_failing
            {
                tracing::warn!(%error, "the node is behind the other members, and cannot learn their view");
            }
            is_failing = polled.is_err();
        }

        drop(member);
        next_round.await;
    }
}

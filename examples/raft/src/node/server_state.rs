//! Publishes the engine's role, vote and membership only when they change.
//!
//! The engine's own channel also notifies a follower's receivers of every heartbeat. Each linearizable read
//! sends one, so waking all of them would slow reads down.

use futures_util::{Stream, stream};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

use crate::node::Node;
use crate::storage::Raft;
use crate::types::Types;

/// The engine's server metrics, without the time of the leader's last message.
pub(super) type ServerState = RaftServerMetrics<Types>;

impl Node {
    /// Yields this node's address in the saved membership, or `None` if it is not a member: first the current
    /// one, and then again whenever it may have changed. The stream ends when the node stops.
    pub fn saved_addresses(&self) -> impl Stream<Item = Option<String>> + Send + use<> {
        let id = self.id();
        let mut states = self.inner.server_state.clone();
        states.mark_changed();

        stream::unfold(states, move |mut states| async move {
            states.changed().await.ok()?;
            let members = states.borrow_and_update().membership_config.clone();
            Some((members.get_node(&id).map(|member| member.address.clone()), states))
        })
    }
}

/// Returns a receiver of the state, and the future that keeps it up to date. The channel closes when the
/// engine stops, or the future is dropped.
pub(super) fn channel(raft: &Raft) -> (watch::Receiver<ServerState>, impl Future<Output = ()> + use<>) {
    let mut metrics = raft.server_metrics();
    let (sender, receiver) = watch::channel(without_contact(&metrics.borrow_watched()));

    let publish = async move {
        while metrics.changed().await.is_ok() {
            let state = without_contact(&metrics.borrow_watched());
            if state != *sender.borrow() {
                sender.send_replace(state);
            }
        }
    };
    (receiver, publish)
}

fn without_contact(metrics: &RaftServerMetrics<Types>) -> ServerState {
    let mut state = metrics.clone();
    state.last_leader_contact = None;
    state
}

//! Decides who may change the membership.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tonic::Status;

use crate::error::Advice;
use crate::membership::member::Member;
use crate::membership::messages::LEARN;
use crate::server::handler::context::ServerContext;

/// How long a node that is behind holds a caller's requests while it fetches the view. The fetch takes one
/// round trip if a member is reachable.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(1);

/// Returns whether a caller that is not a node may change the membership.
pub(super) type AllowChanges = Box<dyn Fn(&ServerContext) -> bool + Send + Sync>;

impl Member {
    /// Returns whether the caller may request a change, vote, or send this node a view.
    pub(super) fn may_change_membership(&self, context: &ServerContext) -> bool {
        let peer = &context.request().session.peer;
        let is_trusted = match &peer.certificates {
            Some(certificates) => !certificates.node_ids().is_empty(),
            None => !peer.needs_proof,
        };
        is_trusted || self.allow_changes.as_ref().is_some_and(|allow| allow(context))
    }

    /// Returns the status that rejects a caller who may not change the membership.
    ///
    /// A caller sends its view to a node that is behind, and then resends its request. The node cannot trust
    /// that view, but is already fetching it from the members. It delays the rejection until it has the view,
    /// so that the resent request, which is next in turn, succeeds.
    pub(super) fn deny(
        self: Arc<Self>,
        method: &'static str,
        epoch: Option<u64>,
    ) -> BoxFuture<'static, Status> {
        Box::pin(async move {
            let own = self.view().epoch;
            if let Some(epoch) = epoch.filter(|epoch| method == LEARN.name() && own > 0 && *epoch > own)
                && timeout(CATCH_UP_PATIENCE, self.members.wait_for_epoch_after(epoch - 1)).await.is_ok()
            {
                // If this fails, the fetch logs the same error.
                let _ = self.learn(self.members.view()).await;
            }

            let advice = "to admit other callers, set `Member::allow_changes_from` on every node";
            Status::permission_denied(format!(
                "only nodes may change the membership, but the caller has no certificate or key that \
                 identifies a node{}",
                Advice::ChangeCode(advice).after("; ")
            ))
        })
    }
}

//! The interceptor that passes every request of a member's server through its [gate](crate::membership::gate).

use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;

use super::Member;
use crate::membership::departure::stream_until_departure;
use crate::membership::gate::{Caller, Running};
use crate::peer::access::PeerId;
use crate::server::handler::interceptor::{Next, Reply, ServerCall};

/// The timeout for an attempt to agree on the cluster id.
const NAMING_TIMEOUT: Duration = Duration::from_secs(3);

/// The guards that an admitted request holds while it runs.
struct Admitted {
    running: Option<Running>,
    /// Delays disconnecting the sender, so that it gets the reply even if the request removes it.
    _connection: Option<TaskTrackerToken>,
}

impl Member {
    pub(super) fn intercept(
        self: &Arc<Self>,
        call: ServerCall,
        next: Next,
    ) -> impl Future<Output = Result<Reply, Status>> + Send + use<> {
        let caller = Caller::of(&call);
        let is_denied = caller.is_internal && !self.may_change_membership(call.context());
        let admitted = if is_denied {
            Err(self.clone().deny(call.method(), caller.epoch))
        } else {
            Ok(self.admit(&call, &caller))
        };
        let views = caller.is_streaming.then(|| (self.id, self.members.subscribe()));
        let transfers = caller.is_transfer.then(|| self.clone());

        async move {
            let admitted = match admitted {
                Ok(admitted) => admitted?,
                Err(denial) => return Err(denial.await),
            };

            if let (Some(member), Some((_running, older))) = (transfers, &admitted.running) {
                // Release the turn, because the older requests may be waiting for calls queued behind
                // this one.
                call.context().release();
                member.finish(older).await;
            }

            match views {
                Some((id, views)) => stream_until_departure(id, views, call, next).await,
                None => next.run(call).await,
            }
        }
    }

    /// Accepts or rejects a request. Starts a background task if the node needs a newer view or a cluster id.
    fn admit(self: &Arc<Self>, call: &ServerCall, caller: &Caller) -> Result<Admitted, Status> {
        // The application's calls on `members` may have discovered a view that the gate has not entered yet.
        let newest = (!caller.is_fenced || caller.is_streaming).then(|| self.members.shared_view());

        let mut gate = self.gate.lock();
        let mut admitted = gate.admit(caller);
        let mut is_behind = gate.is_behind(caller);
        if let Some(newest) = newest.filter(|_| admitted.is_ok())
            && let Err(outside) = gate.check_in_view(caller, &newest)
        {
            admitted = Err(outside);
            is_behind = newest.epoch > gate.view.epoch;
        }

        let connection = match caller.is_internal.then(|| call.context().sender()) {
            Some(Some(PeerId::Node(sender))) => gate.keep_connected(sender),
            _ => None,
        };
        let is_lost = gate.has_founded_twice(caller);
        let needs_id = caller.epoch.is_some() && !caller.is_internal && gate.try_begin_naming();
        drop(gate);

        if is_behind {
            // Fetch the newer view from the other members, because the caller may not be authorized to send a
            // view to this node.
            call.context().detach_until_closing(Duration::MAX, Box::pin(self.clone().catch_up()));
        }
        if needs_id {
            call.context().detach_until_closing(NAMING_TIMEOUT, Box::pin(self.clone().name_cluster()));
        }
        if is_lost && let Some(notify) = &self.on_lost_storage {
            notify();
        }
        admitted.map(|running| Admitted { running, _connection: connection })
    }

    /// Asks the other members for the newest view, unless the node is already doing so.
    async fn catch_up(self: Arc<Self>) {
        let Ok(_permit) = self.catch_up_lock.try_acquire() else { return };
        let refreshed = self.members.ask_for_view().await;
        // Even a failed call may have discovered a newer view.
        let learned = self.learn(self.members.view()).await;

        if let (Err(error), _) | (_, Err(error)) = (refreshed.map_err(Status::from), learned) {
            tracing::warn!(%error, "the node is behind the other members, and cannot learn their view");
            // `ask_for_view` also calls this node itself. Pause while still holding the permit, or that call
            // would trigger another catch-up attempt, in an endless loop.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

//! Cuts off a node that has left the view: ends the streaming calls to and from it, and disconnects it.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tonic::{Code, Status};

use crate::error::nested_call_status;
use crate::id::NodeId;
use crate::membership::members::Current;
use crate::membership::messages::outside_view;
use crate::peer::access::PeerId;
use crate::server::handler::interceptor::{Next, Reply, ServerCall};
use crate::server::peers::registry::Registry;
use crate::util::sync::watch;
use crate::util::task::spawn;

/// How long a removed node stays connected after its last membership request. Disconnecting discards unsent
/// data, and the final messages of a change take a few round trips. On a slower link, they are resent.
const LINGER: Duration = Duration::from_secs(1);

/// Runs a streaming call on node `own`, and ends it as soon as that node or the caller leaves the view.
pub(super) fn stream_until_departure(
    own: u32,
    views: watch::Receiver<Current>,
    call: ServerCall,
    next: Next,
) -> BoxFuture<'static, Result<Reply, Status>> {
    let request = call.context().request().clone();
    let sender = match call.context().sender() {
        Some(PeerId::Node(id)) => Some(id.get()),
        _ => None,
    };

    Box::pin(async move {
        let mut handler = pin!(next.run(call));
        tokio::select! {
            biased;
            reason = departure(views, own, sender) => request.end_stream_with(&reason),
            result = &mut handler => return result,
        }

        // The handler has been cancelled, and gets to clean up like any other.
        handler.await
    })
}

/// Waits until node `own` or `sender` leaves the view, and returns the status that ends their stream.
async fn departure(mut views: watch::Receiver<Current>, own: u32, sender: Option<u32>) -> Status {
    let mut before = views.borrow_and_update().view.clone();

    while views.changed().await.is_ok() {
        let view = views.borrow_and_update().view.clone();
        // A view with epoch 0 lists seeds, not members.
        let has_left = |id| before.epoch > 0 && before.contains(id) && !view.contains(id);

        let reason = match sender {
            _ if has_left(own) => outside_view(own, &view),
            Some(id) if has_left(id) => format!("the caller, node {id}, was removed from the members"),
            _ => {
                before = view;
                continue;
            }
        };
        return nested_call_status(Code::Unavailable, reason, true);
    }
    pending().await
}

/// Disconnects the removed node `id` in the background, once it has had the replies to its membership
/// `requests`. It may reconnect, so that it can still learn the view and be added again.
pub(super) fn disconnect_after(registry: &Arc<Registry>, id: NodeId, requests: TaskTracker) {
    let closing = registry.pool().closing().clone();
    let registry = Arc::downgrade(registry);

    let disconnect = async move {
        requests.wait().await;
        sleep(LINGER).await;

        // The node may have been added again in the meantime.
        if let Some(registry) = registry.upgrade().filter(|registry| !registry.is_member(id)) {
            registry.pool().options().access.disconnect(id.into());
        }
    };
    spawn(Box::pin(async move { _ = closing.run_until_cancelled(disconnect).await }));
}

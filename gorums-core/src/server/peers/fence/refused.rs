//! Prevents a request that was rejected by a limit from running on its client's next stream.
//!
//! If the rejection is lost when the stream breaks, the client resends an idempotent request. That request
//! would then run after the requests that followed it, violating their order (G1), so the server rejects it
//! again.

use super::{Fence, StreamName, Streams};
use crate::id::MessageId;

/// How many recent rejections are kept per client. This matches the default `max_concurrent_requests`.
const MAX_REFUSALS: usize = 1024;

/// A stream's handle to its client's rejected requests.
pub(crate) struct RefusedRequests(StreamName);

impl Fence {
    /// Returns a handle to the client's rejected requests, or `None` if the client does not identify itself.
    pub(crate) fn refused_requests(&self) -> Option<RefusedRequests> {
        self.name.clone().map(RefusedRequests)
    }
}

impl RefusedRequests {
    pub(crate) fn record(&self, id: MessageId) {
        let StreamName { fences, client, dial } = &self.0;
        if let Some(Streams { refused, .. }) = fences.0.lock().connected.get_mut(client) {
            if refused.len() == MAX_REFUSALS {
                refused.pop_front();
            }
            refused.push_back((id, *dial));
        }
    }

    /// Removes the recorded rejection of a request that has arrived again. Returns `true` if the rejection
    /// was sent on an earlier stream, in which case the client may have missed it. Otherwise, the request is
    /// new or a retry.
    pub(crate) fn take_earlier(&self, id: MessageId) -> bool {
        let StreamName { fences, client, dial } = &self.0;
        let mut clients = fences.0.lock();
        let Some(Streams { refused, .. }) = clients.connected.get_mut(client) else { return false };

        let index = refused.iter().rposition(|(other, _)| *other == id);
        index.and_then(|index| refused.remove(index)).is_some_and(|(_, rejected_on)| rejected_on < *dial)
    }
}

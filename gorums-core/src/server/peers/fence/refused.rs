//! Keeps a request that a limit has refused from running on a later stream of its client.
//!
//! If the refusal is lost with its stream, the client sends an idempotent request again. It would then run after the requests that
//! had followed it, which would break their order (G1). So it is refused again.

use super::{Fence, StreamName, Streams};
use crate::id::MessageId;

/// How many of a client's latest refusals are kept: as many as the default of `max_concurrent_requests`.
const MAX_REFUSALS: usize = 1024;

/// A stream's access to the refusals of its client.
pub(crate) struct RefusedRequests(StreamName);

impl Fence {
    /// `None` if the client does not identify itself.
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

    /// Forgets the refusal of a request that has arrived again. Returns true if an earlier stream has refused it, so that the
    /// client may not know. Otherwise, the request is new, or a retry.
    pub(crate) fn take_earlier(&self, id: MessageId) -> bool {
        let mut clients = self.0.fences.0.lock();
        let Some(Streams { refused, .. }) = clients.connected.get_mut(&self.0.client) else { return false };
        let index = refused.iter().rposition(|(other, _)| *other == id);
        index.and_then(|index| refused.remove(index)).is_some_and(|(_, dial)| dial < self.0.dial)
    }
}

//! Prevents a request that expired on a broken stream from running on the next stream.
//!
//! After a reconnect, a client resends its unanswered idempotent requests. A timeout starts when the server
//! reads the request, and the server reads the new stream only after the old one, so the second copy can
//! outlive the first. If that copy ran, it would run after the one-way messages that followed the first copy,
//! violating their order (G1).

use std::sync::Arc;

use crate::id::MessageId;
use crate::util::ordered::OrderedSet;
use crate::util::sync::Mutex;

/// The ids of requests that expired after their stream ended. The set is bounded by the number of requests
/// that were queued at that point.
pub(super) type ExpiredIds = Arc<Mutex<OrderedSet<MessageId>>>;

/// The expired requests of a stream and of the client's previous stream.
#[derive(Default)]
pub(crate) struct ExpiredRequests {
    pub(super) own: ExpiredIds,
    /// `None` once the set is known to be empty, so that later requests skip the lock.
    pub(super) previous: Option<ExpiredIds>,
}

impl ExpiredRequests {
    /// Records an expired request, for the client's next stream to check.
    pub(crate) fn record(&self, id: MessageId) {
        self.own.lock().insert(id, ());
    }

    /// Whether this request expired on the previous stream. Returns `true` only once, because a retry reuses
    /// the id. Call this only after all of the previous stream's requests have started and released their
    /// turns.
    pub(crate) fn take_previous(&mut self, id: MessageId) -> bool {
        self.previous.is_some() && self.remove_previous(id)
    }

    #[cold]
    fn remove_previous(&mut self, id: MessageId) -> bool {
        self.previous.take_if(|ids| ids.lock().is_empty());
        self.previous.as_ref().is_some_and(|ids| ids.lock().remove(&id).is_some())
    }
}

//! Keeps a request that has expired on a broken stream from running on the next one.
//!
//! After a reconnect, a client sends its unanswered idempotent requests again. A timeout counts from when the server reads the
//! request, and it reads the new stream only after the old one. So the second copy can outlive the first. If it ran, it would
//! run after the one-way messages that followed the first copy, which would break their order (G1).

use std::sync::Arc;

use crate::id::MessageId;
use crate::util::ordered::OrderedSet;
use crate::util::sync::Mutex;

/// The ids of the requests that expired after their stream had ended. They are at most as many as were waiting then.
pub(super) type ExpiredIds = Arc<Mutex<OrderedSet<MessageId>>>;

/// The expired requests of a stream, and those of the client's previous stream.
#[derive(Default)]
pub(crate) struct ExpiredRequests {
    pub(super) own: ExpiredIds,
    /// `None` once it is known to be empty, so that later requests need no lock.
    pub(super) previous: Option<ExpiredIds>,
}

impl ExpiredRequests {
    /// Tells the client's next stream that this request has expired.
    pub(crate) fn record(&self, id: MessageId) {
        self.own.lock().insert(id, ());
    }

    /// Whether this request has expired on the previous stream. It is true only once, because a retry has the same id.
    /// Call it only after all requests of the previous stream have had their turns.
    pub(crate) fn take_previous(&mut self, id: MessageId) -> bool {
        self.previous.is_some() && self.remove_previous(id)
    }

    #[cold]
    fn remove_previous(&mut self, id: MessageId) -> bool {
        self.previous.take_if(|ids| ids.lock().is_empty());
        self.previous.as_ref().is_some_and(|ids| ids.lock().remove(&id).is_some())
    }
}

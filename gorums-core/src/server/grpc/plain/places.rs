//! Applies `max_concurrent_requests` to the plain calls of each connection.
//!
//! The limit of streams is not enough, because a handler may run on after its client has cancelled the stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::peer::access::ConnectionId;
use crate::util::sync::Mutex;

/// The free places of each connection that has calls. Those that a host does not tell apart count as one.
#[derive(Default)]
pub(super) struct Places(Mutex<BTreeMap<Option<ConnectionId>, Arc<Semaphore>>>);

/// The right to run one handler, until this is dropped.
pub(super) struct Place {
    places: Arc<Places>,
    connection: Option<ConnectionId>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Places {
    /// Waits until the connection has fewer than `limit` handlers. Cancel safe.
    pub(super) async fn take(self: &Arc<Self>, connection: Option<ConnectionId>, limit: usize) -> Place {
        let all_free = || Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)));
        let free = self.0.lock().entry(connection).or_insert_with(all_free).clone();
        let mut place = Place { places: self.clone(), connection, permit: None };
        // The semaphore is never closed.
        place.permit = free.acquire_owned().await.ok();
        place
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.permit = None;
        let mut connections = self.places.0.lock();
        // Each call that has a place, or waits for one, holds a reference to the semaphore.
        if connections.get(&self.connection).is_some_and(|free| Arc::strong_count(free) == 1) {
            connections.remove(&self.connection);
        }
    }
}

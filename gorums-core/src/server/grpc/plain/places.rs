//! Applies `max_concurrent_requests` to the plain calls of each connection.
//!
//! The limit of streams is not enough, because a handler may run on after its client has cancelled the stream.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::peer::access::ConnectionId;
use crate::sync::Mutex;

/// The connections that have calls. Those that a host does not tell apart count as one.
#[derive(Default)]
pub(super) struct Places(Mutex<BTreeMap<Option<ConnectionId>, Connection>>);

struct Connection {
    free: Arc<Semaphore>,
    /// The calls that have a place, or wait for one.
    calls: usize,
}

/// The right to run one handler, until this is dropped.
pub(super) struct Place {
    places: Arc<Places>,
    connection: Option<ConnectionId>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Places {
    /// Waits until the connection has fewer than `limit` handlers. Cancel safe.
    pub(super) async fn take(self: &Arc<Self>, connection: Option<ConnectionId>, limit: usize) -> Place {
        let free = {
            let mut connections = self.0.lock();
            let entry = connections.entry(connection).or_insert_with(|| Connection {
                free: Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS))),
                calls: 0,
            });
            entry.calls += 1;
            entry.free.clone()
        };
        let mut place = Place { places: self.clone(), connection, permit: None };
        // The semaphore is never closed.
        place.permit = free.acquire_owned().await.ok();
        place
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut connections = self.places.0.lock();
        if let Entry::Occupied(entry) =
            connections.entry(self.connection).and_modify(|entry| entry.calls -= 1)
            && entry.get().calls == 0
        {
            entry.remove();
        }
    }
}

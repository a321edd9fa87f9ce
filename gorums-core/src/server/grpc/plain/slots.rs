//! Applies `max_concurrent_requests` to each connection's plain gRPC calls.
//!
//! The stream limit is not enough, because a handler may keep running after its client has cancelled the
//! stream.

use std::sync::Arc;

use foldhash::HashMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::peer::access::ConnectionId;
use crate::util::sync::Mutex;

/// The table is never pruned below this size, so this many connections can take turns making calls without
/// losing their entries. At this size, the table uses about 25 KB.
const MIN_LEN_TO_PRUNE: usize = 200;

/// The free handler slots of each connection. Connections that a host server does not identify share one
/// entry.
///
/// An entry outlives its calls, so that the next call does not have to recreate it. When the table is full,
/// unused entries are removed, and the table is resized to twice the number that remain.
#[derive(Default)]
pub(super) struct HandlerSlots(Mutex<HashMap<Option<ConnectionId>, Arc<Semaphore>>>);

/// A slot for running one handler, which is released on drop.
pub(super) struct HandlerSlot {
    _permit: Option<OwnedSemaphorePermit>,
}

impl HandlerSlots {
    /// Waits until the connection has fewer than `limit` handlers. Cancel safe.
    pub(super) async fn take(&self, connection: Option<ConnectionId>, limit: usize) -> HandlerSlot {
        // The semaphore is never closed.
        HandlerSlot { _permit: self.of_connection(connection, limit).acquire_owned().await.ok() }
    }

    fn of_connection(&self, connection: Option<ConnectionId>, limit: usize) -> Arc<Semaphore> {
        let mut table = self.0.lock();
        if let Some(semaphore) = table.get(&connection) {
            return semaphore.clone();
        }

        if table.len() >= table.capacity().max(MIN_LEN_TO_PRUNE) {
            // Every call that holds or is waiting for a slot has a reference to the semaphore.
            table.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let in_use = table.len();
            table.shrink_to(2 * in_use);
            table.reserve(in_use);
        }

        let semaphore = Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)));
        table.insert(connection, semaphore.clone());
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn prunes_only_connections_without_running_handlers() {
        let slots = HandlerSlots::default();
        let try_take = |connection| slots.take(Some(ConnectionId::Own(connection)), 1).now_or_never();
        let running = try_take(0).unwrap();

        for connection in 1..10_000 {
            assert!(try_take(connection).is_some());
            assert!(try_take(0).is_none(), "the only slot of connection 0 is taken");
        }
        assert!(slots.0.lock().capacity() < 2 * MIN_LEN_TO_PRUNE);

        drop(running);
        assert!(try_take(0).is_some());
    }
}

//! The table of calls that are waiting for a reply from one node, used by the hand-written routers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use tokio::sync::oneshot;

type Calls = HashMap<u64, oneshot::Sender<Bytes>>;

/// A map from the id of each waiting call to the channel for its reply.
#[derive(Clone, Default)]
pub(super) struct Pending(Arc<Mutex<Calls>>);

impl Pending {
    /// Registers a call, awaits `send` to send its request, and waits for its reply.
    pub(super) async fn call(&self, id: u64, send: impl Future<Output = Result<()>>) -> Result<Bytes> {
        let (reply, replied) = oneshot::channel();
        self.lock().insert(id, reply);
        let waiting = Waiting { pending: self, id };

        send.await?;
        let reply = replied.await.map_err(|_| anyhow!("the connection is closed"))?;

        // `deliver` has already removed the call, so the guard has nothing to do.
        std::mem::forget(waiting);
        Ok(reply)
    }

    /// Delivers a reply to its call, if the call is still waiting.
    pub(super) fn deliver(&self, id: u64, reply: Bytes) {
        if let Some(waiting) = self.lock().remove(&id) {
            // The caller may have dropped the call in the meantime.
            let _ = waiting.send(reply);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that removes a call from the table if the call is abandoned.
struct Waiting<'a> {
    pending: &'a Pending,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.id);
    }
}

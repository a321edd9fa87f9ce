//! The calls that wait for one node, for the routers that are written by hand.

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
    /// Registers a call, lets `send` send its request, and waits for its reply.
    pub(super) async fn call(&self, id: u64, send: impl Future<Output = Result<()>>) -> Result<Bytes> {
        let (reply, replied) = oneshot::channel();
        self.lock().insert(id, reply);
        let waiting = Waiting { pending: self, id };
        send.await?;
        let reply = replied.await.map_err(|_| anyhow!("the connection is closed"))?;
        // `deliver` has removed it.
        std::mem::forget(waiting);
        Ok(reply)
    }

    /// Gives a reply to its call, if that still waits.
    pub(super) fn deliver(&self, id: u64, reply: Bytes) {
        if let Some(waiting) = self.lock().remove(&id) {
            // Its caller may have gone.
            let _ = waiting.send(reply);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes a call that is given up.
struct Waiting<'a> {
    pending: &'a Pending,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.id);
    }
}

//! Keeps a request that a limit has refused from running on a later stream of its client.
//!
//! If the refusal is lost with its stream, the client sends an idempotent request again. It would then run after the requests that
//! had followed it, which would break their order (G1). So it is refused again.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::{Fence, Fences};
use crate::id::MessageId;

/// How many of a client's latest refusals are kept: as many as the default of `max_concurrent_requests`.
pub(crate) const MAX_REFUSALS: usize = 1024;
/// For how many clients without a stream they are kept. This bounds the memory to 2 MiB.
const MAX_DEPARTED_CLIENTS: usize = 256;

/// The ids of one client's refused requests, oldest first.
pub(super) type RefusedIds = VecDeque<MessageId>;

/// The refusals of the clients that are between two streams, or have left.
#[derive(Default)]
pub(super) struct DepartedRefusals(VecDeque<(String, RefusedIds)>);

impl DepartedRefusals {
    pub(super) fn keep(&mut self, client: &str, ids: RefusedIds) {
        if !ids.is_empty() {
            push_within(&mut self.0, (client.to_owned(), ids), MAX_DEPARTED_CLIENTS);
        }
    }

    pub(super) fn take(&mut self, client: &str) -> RefusedIds {
        let index = self.0.iter().position(|(name, _)| name == client);
        index.and_then(|index| self.0.remove(index)).map(|(_, ids)| ids).unwrap_or_default()
    }
}

/// A stream's access to the refusals of its client.
#[derive(Clone)]
pub(crate) struct RefusedRequests {
    fences: Arc<Fences>,
    client: String,
}

impl Fence {
    /// `None` if the client does not identify itself.
    pub(crate) fn refused_requests(&self) -> Option<RefusedRequests> {
        Some(RefusedRequests { fences: self.fences.clone(), client: self.client.clone()? })
    }
}

impl RefusedRequests {
    pub(crate) fn record(&self, id: MessageId) {
        if let Some(streams) = self.fences.0.lock().connected.get_mut(&self.client) {
            push_within(&mut streams.refused, id, MAX_REFUSALS);
        }
    }

    /// Forgets the refusal of a request whose retry was admitted.
    pub(crate) fn forget(&self, id: MessageId) {
        if let Some(streams) = self.fences.0.lock().connected.get_mut(&self.client) {
            streams.refused.retain(|refused| *refused != id);
        }
    }

    /// The requests that were refused so far, on any stream.
    pub(crate) fn ids(&self) -> BTreeSet<MessageId> {
        let clients = self.fences.0.lock();
        clients
            .connected
            .get(&self.client)
            .into_iter()
            .flat_map(|streams| &streams.refused)
            .copied()
            .collect()
    }
}

impl_debug! { RefusedRequests, |refused| client = refused.client }

/// Appends an item, in place of the oldest one if there are `limit` already.
fn push_within<T>(items: &mut VecDeque<T>, item: T, limit: usize) {
    if items.len() == limit {
        items.pop_front();
    }
    items.push_back(item);
}

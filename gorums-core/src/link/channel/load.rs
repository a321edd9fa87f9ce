//! What the node has reported of its load.

use std::sync::Arc;

use super::Channel;
use crate::error::Source;

/// A call got no answer while the node started no more handlers for this caller.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node runs as many handlers for this caller as its `max_concurrent_requests` of {limit} allows: raise that \
     limit, or give long calls such as streams an order key of their own"
)]
struct HandlerLimit {
    limit: u64,
}

impl Channel {
    /// Why requests wait at the node, if it has given a reason.
    pub(crate) fn delayed_because(&self) -> Option<Source> {
        let limit = self.streams().last()?.peer_load(|report| report.handler_limit);
        (limit > 0).then(|| Arc::new(HandlerLimit { limit }) as Source)
    }
}

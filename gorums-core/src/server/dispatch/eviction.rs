//! Tracks streaming calls that would otherwise never end, because they have no deadline and their caller
//! cannot cancel them. Go clients, for example, do not support cancellation.
//!
//! The caller has usually lost interest in the older calls, so they are evicted when they prevent its other
//! requests from starting.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use crate::server::handler::active::Active;

/// Calls younger than this are never evicted, so a burst of short streaming calls simply queues at the
/// handler limit. The value equals the default call timeout.
const MIN_AGE: Duration = Duration::from_secs(5);

/// The tracked calls and their start times, oldest first. Some may have already ended.
#[derive(Default)]
pub(crate) struct Watches(VecDeque<(Instant, Weak<Active>)>);

impl Watches {
    pub(crate) fn add(&mut self, request: &Arc<Active>) {
        if self.0.len() > 2 * request.session.running() {
            self.forget_ended();
        }
        self.0.push_back((Instant::now(), Arc::downgrade(request)));
    }

    /// Returns when the oldest call may be evicted, or `None` if the tracked calls use at most half of
    /// `handler_limit`.
    pub(crate) fn next_eviction(&self, handler_limit: usize) -> Option<Instant> {
        self.0.front().filter(|_| self.0.len() > handler_limit / 2).map(|(began, _)| *began + MIN_AGE)
    }

    /// Ends the calls that are due for eviction, with an error that mentions the limit.
    pub(crate) fn evict(&mut self, handler_limit: usize, now: Instant) {
        self.forget_ended();
        while self.next_eviction(handler_limit).is_some_and(|due| now >= due) {
            if let Some(request) = self.0.pop_front().and_then(|(_, request)| request.upgrade()) {
                request.end_stream_with(&Status::cancelled(format!(
                    "the node ended this stream to stay within its `max_concurrent_requests` of \
                     {handler_limit}, because the caller does not send cancellations: call again, or raise \
                     that limit"
                )));
            }
        }
    }

    fn forget_ended(&mut self) {
        self.0.retain(|(_, request)| request.strong_count() > 0);
    }
}

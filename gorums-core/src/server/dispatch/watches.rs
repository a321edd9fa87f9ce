//! The streaming calls that nothing would ever end: they have no deadline, and their caller cannot cancel, as Go's clients cannot.
//!
//! The caller has usually lost interest in the older ones. They are ended when they keep its other requests from starting.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use crate::server::handler::active::Active;

/// A younger call is never ended, so that a burst of short streams only waits at the limit. It is the default timeout of calls.
const MIN_AGE: Duration = Duration::from_secs(5);

/// When each call began, oldest first. Some may have ended.
#[derive(Default)]
pub(crate) struct Watches(VecDeque<(Instant, Weak<Active>)>);

impl Watches {
    pub(crate) fn add(&mut self, request: &Arc<Active>) {
        if self.0.len() > 2 * request.session.running() {
            self.forget_ended();
        }
        self.0.push_back((Instant::now(), Arc::downgrade(request)));
    }

    /// When the oldest call may be ended. Half of `handler_limit` is always left to these calls.
    pub(crate) fn next_eviction(&self, handler_limit: usize) -> Option<Instant> {
        self.0.front().filter(|_| self.0.len() > handler_limit / 2).map(|(began, _)| *began + MIN_AGE)
    }

    /// Ends the calls that are due, with an error that names the limit.
    pub(crate) fn evict(&mut self, handler_limit: usize, now: Instant) {
        self.forget_ended();
        while self.next_eviction(handler_limit).is_some_and(|due| now >= due) {
            if let Some(request) = self.0.pop_front().and_then(|(_, request)| request.upgrade()) {
                request.end_stream_with(&Status::cancelled(format!(
                    "the node ended this stream to make room within its `max_concurrent_requests` of {handler_limit}, because the \
                     caller sends no cancellations: call again, or raise that limit"
                )));
            }
        }
    }

    fn forget_ended(&mut self) {
        self.0.retain(|(_, request)| request.strong_count() > 0);
    }
}

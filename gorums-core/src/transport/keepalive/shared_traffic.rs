//! Traffic counters for the streams of order keys. These streams run in their own tasks, but a server's ping
//! policy applies to the whole connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::policy::Traffic;

/// Counts the sends and receives on all of a connection's streams except the main one. Clones share the
/// counts.
#[derive(Clone, Default)]
pub(crate) struct SharedTraffic(Arc<Counts>);

#[derive(Default)]
struct Counts {
    sent: AtomicU64,
    received: AtomicU64,
}

impl SharedTraffic {
    pub(crate) fn record_sent(&self) {
        self.0.sent.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_received(&self) {
        self.0.received.fetch_add(1, Relaxed);
    }

    /// Returns the traffic of the whole connection, given the main stream's traffic.
    pub(super) fn added_to(&self, main: Traffic) -> Traffic {
        let sent = self.0.sent.load(Relaxed);
        let received = self.0.received.load(Relaxed);
        Traffic { sent: main.sent + sent, received: main.received + received, ..main }
    }
}

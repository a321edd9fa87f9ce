//! The traffic of the streams of order keys. They run in tasks of their own, but a server's policy for pings concerns the whole connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::policy::Traffic;

/// How often something was sent and received on the streams of a connection other than its main one. Clones share the counts.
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

    /// The traffic of the whole connection, given that of its main stream.
    pub(super) fn added_to(&self, main: Traffic) -> Traffic {
        let (sent, received) = (self.0.sent.load(Relaxed), self.0.received.load(Relaxed));
        Traffic { sent: main.sent + sent, received: main.received + received, ..main }
    }
}

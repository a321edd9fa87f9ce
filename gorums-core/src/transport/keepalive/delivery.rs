//! Estimates how long the bytes that a connection has written may still be on their way.
//!
//! Once the kernel has taken bytes, nothing shows that they move, and a ping waits behind them. gorums clients ping their
//! servers, which is a sign of life, but gRPC clients do not. So their pings get time for the bytes that are ahead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio_util::io::InspectWriter;

use crate::transport::BoxedIo;

/// The slowest link that is waited for, in bytes per second. It is that of a modem.
const MIN_RATE: u64 = 4 << 10;
/// The most bytes that are waited for: twice what the kernel keeps unsent. Beyond these, the progress of writes is a sign of life.
const MAX_BUFFERED: u64 = 512 << 10;

#[derive(Default)]
pub(in crate::transport) struct Delivery {
    written: Arc<AtomicU64>,
    /// The bytes that were written before the last ping, and before the last one that was answered.
    before_ping: u64,
    confirmed: u64,
}

impl Delivery {
    pub(in crate::transport) fn count_writes(&self, io: BoxedIo) -> BoxedIo {
        let written = self.written.clone();
        Box::new(InspectWriter::new(io, move |bytes| {
            written.fetch_add(bytes.len() as u64, Relaxed);
        }))
    }

    pub(super) fn record_ping(&mut self) {
        self.before_ping = self.written.load(Relaxed);
    }

    pub(super) fn record_pong(&mut self) {
        self.confirmed = self.before_ping;
    }

    /// The time that the unconfirmed bytes take on the slowest link, in whole seconds.
    pub(super) fn longest_time(&self) -> Duration {
        Duration::from_secs((self.written.load(Relaxed) - self.confirmed).min(MAX_BUFFERED) / MIN_RATE)
    }
}

//! Estimates how long the bytes written to a connection may still be in flight.
//!
//! Once the kernel has accepted data, its progress is invisible, and a ping queues behind it. gorums clients
//! ping their servers, which shows that they are alive, but plain gRPC clients do not. The ping timeout for
//! gRPC clients is therefore extended to cover the data ahead of the ping.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio_util::io::InspectWriter;

use crate::transport::BoxedIo;

/// The slowest supported link, in bytes per second. This is about the speed of a modem.
const MIN_RATE: u64 = 4 << 10;
/// The maximum number of in-flight bytes that the ping timeout is extended for: twice the kernel's limit on
/// unsent data. Beyond that amount, successful writes already show that the peer is alive.
const MAX_BUFFERED: u64 = 512 << 10;

#[derive(Default)]
pub(in crate::transport) struct Delivery {
    written: Arc<AtomicU64>,
    /// The number of bytes written before the last ping.
    before_ping: u64,
    /// The number of bytes written before the last ping that was answered.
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

    /// Returns how long the unconfirmed bytes would take on the slowest link, in whole seconds.
    pub(super) fn longest_time(&self) -> Duration {
        let unconfirmed = self.written.load(Relaxed) - self.confirmed;
        Duration::from_secs(unconfirmed.min(MAX_BUFFERED) / MIN_RATE)
    }
}

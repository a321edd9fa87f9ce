//! Paces the reading of a stream whose peer has limits, and counts its buffers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::link::access::{Charge, MemoryHolder, Permit};
use crate::transport::{Duplex, Received, TransportError};

/// How often a throttled stream wakes to measure its buffers, which keep filling while reading is paused.
const BUFFER_MEASURE_INTERVAL: Duration = Duration::from_millis(50);
/// An estimate of the memory of an idle stream, so that many of them do not go uncounted.
const STREAM_OVERHEAD: usize = 32 << 10;

pub(crate) struct Throttle {
    permit: Arc<Permit>,
    read_pause: Option<Pin<Box<Sleep>>>,
    buffer_charge: Option<Charge>,
}

impl Throttle {
    /// Creates the throttle of a stream, or returns `None` if the server limits neither rates nor memory.
    pub(crate) fn new(permit: &Arc<Permit>) -> Option<Box<Self>> {
        let buffers = permit.charge_memory(MemoryHolder::ByStream, STREAM_OVERHEAD);
        permit
            .is_metered()
            .then(|| Box::new(Self { permit: permit.clone(), read_pause: None, buffer_charge: buffers }))
    }

    /// Receives no faster than the limits of the peer allow.
    pub(crate) fn poll_receive(
        &mut self,
        duplex: &mut Duplex,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Received>, TransportError>> {
        ready!(self.poll_may_read(cx));
        let received = duplex.poll_receive(cx);
        if let Poll::Ready(Ok(Some(Received::Data(data)))) = &received {
            self.permit.access.accounts.lock().record_read(self.permit.peer(), data.len(), Instant::now());
            // Reset the charge for buffers, because their data may now be charged as requests. The driver measures the
            // buffers again after it has sent.
            self.charge_buffer_bytes(|| 0);
        }
        received
    }

    /// Ready if the stream may be read.
    fn poll_may_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // A revoked stream stays `Pending` here. The revocation itself wakes the stream's task, which ends the stream.
        while !self.permit.is_revoked() {
            if let Some(pause) = &mut self.read_pause {
                ready!(pause.as_mut().poll(cx));
            }
            let debt = self.permit.access.accounts.lock().read_delay(self.permit.peer(), Instant::now());
            self.read_pause = (!debt.is_zero()).then(|| Box::pin(sleep(debt.min(BUFFER_MEASURE_INTERVAL))));
            if self.read_pause.is_none() {
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Records the size of the stream's buffers, if memory is limited.
    pub(crate) fn charge_buffer_bytes(&mut self, bytes: impl FnOnce() -> usize) {
        if let Some(buffers) = &mut self.buffer_charge {
            buffers.set_bytes(STREAM_OVERHEAD + bytes());
        }
    }
}

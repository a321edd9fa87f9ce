//! Throttles a stream whose peer has limits, and accounts for its buffers.
//!
//! Received data is released in slices. A stream reserves each slice from its peer's token bucket, and then
//! waits until the bucket has refilled enough to cover it. Reservations become due in order, so a peer's
//! streams take turns, and bulk data cannot starve heartbeats.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::time::{Sleep, sleep};

use crate::peer::access::{Charge, MemoryHolder, Permit};
use crate::transport::{Duplex, Received, TransportError};

/// The estimated memory use of an idle stream, so that idle streams also count towards the limit.
const STREAM_OVERHEAD: usize = 32 << 10;

type Input = Result<Option<Received>, TransportError>;

pub(crate) struct Throttle {
    permit: Arc<Permit>,
    /// Data that has arrived but cannot be released yet. The stream's window bounds its size.
    held: VecDeque<u8>,
    /// An end of stream or an error that arrived after the held data.
    end: Option<Input>,
    /// The length of the next slice of held data, and the timer that releases it. `None` if no data is held.
    slice: Option<(usize, Pin<Box<Sleep>>)>,
    buffer_charge: Option<Charge>,
}

impl Throttle {
    /// Creates a throttle for a stream, or returns `None` if the server limits neither rates nor memory.
    pub(crate) fn new(permit: &Arc<Permit>) -> Option<Box<Self>> {
        let buffer_charge = permit.charge_memory(MemoryHolder::ByStream, STREAM_OVERHEAD);
        permit.is_metered().then(|| {
            Box::new(Self {
                permit: permit.clone(),
                held: VecDeque::new(),
                end: None,
                slice: None,
                buffer_charge,
            })
        })
    }

    /// Receives data no faster than the peer's limits allow. Returns empty data if the data that arrived was
    /// held back.
    pub(crate) fn poll_receive(&mut self, duplex: &mut Duplex, cx: &mut Context<'_>) -> Poll<Input> {
        // No waker is needed here: the revocation wakes the stream's task, which then ends the stream.
        if self.permit.is_revoked() {
            return Poll::Pending;
        }

        let data = match self.take_due_slice(cx) {
            Some(slice) => slice,
            None => match self.end.take().map_or_else(|| duplex.poll_receive(cx), Poll::Ready) {
                Poll::Ready(Ok(Some(Received::Data(data)))) => self.pass_or_hold(data),
                other if self.held.is_empty() => return other,
                other => {
                    self.end = Some(ready!(other));
                    return Poll::Pending;
                }
            },
        };

        // Stop charging the buffers to the peer, so that this data is not counted twice once it is charged as
        // requests. The driver measures the buffers again after it sends.
        self.charge_buffer_bytes(|_| 0);
        Poll::Ready(Ok(Some(Received::Data(data))))
    }

    /// Records the size of the stream's buffers, if memory is limited. `measure` receives the number of bytes
    /// held by the throttle, and returns the size of all other buffers.
    pub(crate) fn charge_buffer_bytes(&mut self, measure: impl FnOnce(usize) -> usize) {
        if let Some(buffers) = &mut self.buffer_charge {
            buffers.set_bytes(STREAM_OVERHEAD + self.held.len() + measure(self.held.len()));
        }
    }

    fn pass_or_hold(&mut self, data: Bytes) -> Bytes {
        if self.held.is_empty() && !data.is_empty() {
            match self.permit.reserve_slice(data.len()) {
                (len, Duration::ZERO) if len == data.len() => return data,
                (len, wait) => self.slice = Some((len, Box::pin(sleep(wait)))),
            }
        }

        self.held.extend(&data[..]);
        Bytes::new()
    }

    fn take_due_slice(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        let (len, _) = self.slice.take_if(|(_, wait)| wait.as_mut().poll(cx).is_ready())?;
        let slice = self.held.copy_to_bytes(len);

        if self.held.is_empty() {
            self.held.shrink_to_fit();
        } else {
            let (len, wait) = self.permit.reserve_slice(self.held.len());
            self.slice = Some((len, Box::pin(sleep(wait))));
        }
        Some(slice)
    }
}

//! Reuses the buffers of large requests for later requests.
//!
//! Callers move between threads, and glibc has a heap for each thread. If each request were allocated anew, every heap
//! would grow to hold all requests that are in flight.

use bytes::{Bytes, BytesMut};

use crate::sync::Mutex;

/// The most buffers that are kept for reuse. Further buffers are freed with their requests.
const MAX_SPARE_BUFFERS: usize = 32;

/// A cache of reusable buffers for large requests. It keeps none until it is [enabled](Self::enable).
#[derive(Default)]
pub(crate) struct SpareBuffers(Mutex<Option<Vec<Spare>>>);

struct Spare {
    /// The unused tail of a request's buffer. Through it, the whole buffer is reclaimed once the request is dropped.
    unused_tail: BytesMut,
    capacity: usize,
    was_recently_used: bool,
}

impl Spare {
    /// Tries to reclaim the whole buffer for reuse. Returns false while a request still uses it.
    fn try_reclaim(&mut self) -> bool {
        self.unused_tail.try_reclaim(self.capacity)
    }
}

impl SpareBuffers {
    /// Lets `encode` write a message of about `len` bytes, into a reused buffer if one fits. Returns the message.
    pub(crate) fn encode(&self, len: usize, encode: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut memory = self.take(len).unwrap_or_else(|| BytesMut::with_capacity(len));
        encode(&mut memory);
        let (capacity, message) = (memory.capacity(), memory.split().freeze());
        if let Some(spares) = self.0.lock().as_mut().filter(|spares| spares.len() < MAX_SPARE_BUFFERS) {
            spares.push(Spare { unused_tail: memory, capacity, was_recently_used: true });
        }
        message
    }

    /// Takes a free buffer that fits `len` bytes. It prefers the most recently used one, so that surplus buffers stay
    /// unused and are evicted.
    fn take(&self, len: usize) -> Option<BytesMut> {
        let mut spares = self.0.lock();
        let spares = spares.as_mut()?;
        // Queue limits count the length of a request and not its capacity, so reject buffers that are much larger.
        let fits = |spare: &mut Spare| (len..=len + len / 8).contains(&spare.capacity) && spare.try_reclaim();
        if let Some(index) = spares.iter_mut().rposition(fits) {
            return Some(spares.remove(index).unused_tail);
        }
        // No buffer fits. Free the idle ones, so that the cache never holds more memory than requests have needed at
        // once.
        spares.retain_mut(|spare| !spare.try_reclaim());
        None
    }

    pub(crate) fn enable(&self) {
        self.0.lock().get_or_insert_default();
    }

    /// Evicts the buffers that no request has taken since the last eviction. Returns how many buffers are left.
    pub(crate) fn evict_unused(&self) -> usize {
        self.0.lock().as_mut().map_or(0, |spares| {
            spares.retain_mut(|spare| std::mem::take(&mut spare.was_recently_used));
            spares.len()
        })
    }

    pub(crate) fn disable(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened() -> SpareBuffers {
        let spares = SpareBuffers::default();
        spares.enable();
        spares
    }

    fn request(spares: &SpareBuffers, byte: u8, len: usize) -> Bytes {
        let message = spares.encode(len, |memory| memory.resize(memory.len() + len, byte));
        assert_eq!(message, vec![byte; len]);
        message
    }

    fn kept(spares: &SpareBuffers) -> Vec<usize> {
        spares.0.lock().iter().flatten().map(|spare| spare.capacity).collect()
    }

    #[test]
    fn memory_is_used_again_once_no_node_needs_its_request() {
        let spares = opened();
        let first = request(&spares, 1, 1_000);
        let being_written = first.slice(900..);
        drop(first);
        let second = request(&spares, 2, 1_000);
        assert_eq!((&being_written[..], kept(&spares).len()), (&[1; 100][..], 2));
        drop(being_written);
        let _third = request(&spares, 3, 950);
        assert_eq!((second, kept(&spares)), (vec![2; 1_000].into(), vec![1_000; 2]));
    }

    #[test]
    fn no_more_is_kept_than_was_in_use_at_once() {
        let spares = opened();
        for len in [1_000, 500, 4_000, 2_000] {
            request(&spares, 1, len);
            assert_eq!(kept(&spares), [len]);
        }
        let in_flight: Vec<_> = (0..2 * MAX_SPARE_BUFFERS).map(|_| request(&spares, 1, 100)).collect();
        assert_eq!(in_flight.iter().filter(|message| !message.is_unique()).count(), MAX_SPARE_BUFFERS);
    }

    #[test]
    fn what_a_burst_has_left_is_given_up_while_calls_go_on() {
        let spares = opened();
        drop([1, 2, 3].map(|byte| request(&spares, byte, 1_000)));
        for left in [3, 1, 1] {
            (0..5).for_each(|_| drop(request(&spares, 4, 1_000)));
            assert_eq!((spares.evict_unused(), kept(&spares).len()), (left, left));
        }
    }
}

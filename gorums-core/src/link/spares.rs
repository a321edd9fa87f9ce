//! The memory of large requests, which later ones use again.
//!
//! Callers move between threads, and glibc has a heap for each thread. If each request were allocated anew, every heap
//! would grow to hold all requests that are in flight.

use bytes::{Bytes, BytesMut};

use crate::sync::Mutex;

/// Further requests in flight get memory that is not kept.
const MAX_SPARES: usize = 32;

/// Keeps nothing before it is [opened](Self::open).
#[derive(Default)]
pub(crate) struct Spares(Mutex<Option<Vec<Spare>>>);

struct Spare {
    /// The part of the memory that is behind the request.
    rest: BytesMut,
    capacity: usize,
    is_recent: bool,
}

impl Spare {
    /// Makes `rest` all of the memory. False while the request uses it.
    fn reclaim(&mut self) -> bool {
        self.rest.try_reclaim(self.capacity)
    }
}

impl Spares {
    /// The message that `encode` writes, which has about `len` bytes.
    pub(crate) fn encode(&self, len: usize, encode: impl FnOnce(&mut BytesMut)) -> Bytes {
        let mut memory = self.take(len).unwrap_or_else(|| BytesMut::with_capacity(len));
        encode(&mut memory);
        let (capacity, message) = (memory.capacity(), memory.split().freeze());
        if let Some(spares) = self.0.lock().as_mut().filter(|spares| spares.len() < MAX_SPARES) {
            spares.push(Spare { rest: memory, capacity, is_recent: true });
        }
        message
    }

    /// The free one that was used last, so that those go unused that are not needed.
    fn take(&self, len: usize) -> Option<BytesMut> {
        let mut spares = self.0.lock();
        let spares = spares.as_mut()?;
        // A request weighs its length in a queue, so it must not keep much more.
        let fits = |spare: &mut Spare| (len..=len + len / 8).contains(&spare.capacity) && spare.reclaim();
        if let Some(index) = spares.iter_mut().rposition(fits) {
            return Some(spares.remove(index).rest);
        }
        // So there is never more memory than requests have needed at once.
        spares.retain_mut(|spare| !spare.reclaim());
        None
    }

    pub(crate) fn open(&self) {
        self.0.lock().get_or_insert_default();
    }

    /// Gives up those that no request has taken since this was last called. Returns how many are left.
    pub(crate) fn age(&self) -> usize {
        self.0.lock().as_mut().map_or(0, |spares| {
            spares.retain_mut(|spare| std::mem::take(&mut spare.is_recent));
            spares.len()
        })
    }

    pub(crate) fn close(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened() -> Spares {
        let spares = Spares::default();
        spares.open();
        spares
    }

    fn request(spares: &Spares, byte: u8, len: usize) -> Bytes {
        let message = spares.encode(len, |memory| memory.resize(memory.len() + len, byte));
        assert_eq!(message, vec![byte; len]);
        message
    }

    fn kept(spares: &Spares) -> Vec<usize> {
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
        let in_flight: Vec<_> = (0..2 * MAX_SPARES).map(|_| request(&spares, 1, 100)).collect();
        assert_eq!(in_flight.iter().filter(|message| !message.is_unique()).count(), MAX_SPARES);
    }

    #[test]
    fn what_a_burst_has_left_is_given_up_while_calls_go_on() {
        let spares = opened();
        drop([1, 2, 3].map(|byte| request(&spares, byte, 1_000)));
        for left in [3, 1, 1] {
            (0..5).for_each(|_| drop(request(&spares, 4, 1_000)));
            assert_eq!((spares.age(), kept(&spares).len()), (left, left));
        }
    }
}

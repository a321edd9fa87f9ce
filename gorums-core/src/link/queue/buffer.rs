//! Memory in which messages gather until they are written together.

use std::cell::Cell;
use std::mem;

use bytes::BytesMut;

/// A buffer up to this size is kept for the next batch. Larger ones are released, so that idle nodes hold little memory.
const KEPT: usize = 64 << 10;
/// A released buffer up to this size is kept by the thread. Freeing it could return it to the system, which is slow.
const KEPT_BY_THREAD: usize = 2 << 20;

thread_local! {
    /// The memory of the last long batch of this thread. It is free when that batch is written.
    static SPARE: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// Messages, one behind the other.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    pub(super) bytes: BytesMut,
    /// How long the last batch was: the next one is likely to be as long.
    last: usize,
}

impl Buffer {
    /// For a message to be appended.
    #[inline]
    pub(crate) fn tail(&mut self) -> &mut BytesMut {
        if self.bytes.is_empty() && self.bytes.capacity() < self.last {
            self.make_room();
        }
        &mut self.bytes
    }

    fn make_room(&mut self) {
        if self.last > KEPT
            && let Ok(Some(spare)) = SPARE.try_with(Cell::take)
        {
            self.bytes = spare;
        }
        self.bytes.reserve(self.last);
    }

    /// Lets `encode` append a message: all of it, or nothing if that panics.
    #[inline(always)]
    pub(crate) fn append(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let mut whole = Whole { start: self.bytes.len(), buffer: self.tail(), written: false };
        encode(whole.buffer);
        whole.written = true;
    }

    /// Takes all messages.
    pub(crate) fn take(&mut self) -> BytesMut {
        self.last = self.bytes.len();
        let messages = self.bytes.split();
        let size = self.last.max(self.bytes.capacity() / 2);
        if size > KEPT {
            let spare = mem::take(&mut self.bytes);
            if size <= KEPT_BY_THREAD {
                let _ = SPARE.try_with(|kept| kept.set(Some(spare)));
            }
        }
        messages
    }

    /// Takes the last bytes. They are copied, so that the others keep the memory behind them.
    pub(crate) fn take_back(&mut self, len: usize) -> BytesMut {
        let start = self.bytes.len() - len;
        let last = BytesMut::from(&self.bytes[start..]);
        self.bytes.truncate(start);
        last
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }
}

/// A message that is being written into a buffer: all of it, or nothing if that panics.
struct Whole<'a> {
    buffer: &'a mut BytesMut,
    start: usize,
    written: bool,
}

impl Drop for Whole<'_> {
    fn drop(&mut self) {
        if !self.written {
            self.buffer.truncate(self.start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_again_unless_there_is_much() {
        let mut buffer = Buffer::default();
        for _ in 0..3 {
            buffer.tail().resize(KEPT, 0);
            let at = buffer.take().as_ptr();
            buffer.tail().resize(KEPT, 0);
            assert_eq!(buffer.take().as_ptr(), at);
        }
        buffer.tail().resize(KEPT + 1, 0);
        drop(buffer.take());
        assert_eq!(buffer.bytes.capacity(), 0);
        buffer.tail();
        assert!(buffer.bytes.capacity() > KEPT);
    }

    #[test]
    fn much_memory_serves_the_next_long_batch_of_any_node() {
        let [mut first, mut second] = [(); 2].map(|()| Buffer { last: 8 * KEPT, ..Buffer::default() });
        first.tail().resize(8 * KEPT, 0);
        let at = first.take().as_ptr();
        let other = vec![0_u8; 8 * KEPT];
        second.tail().resize(1, 0);
        assert_eq!(second.take().as_ptr(), at);
        assert_eq!((first.bytes.capacity(), second.bytes.capacity()), (0, 0));
        drop(other);
    }
}

//! Memory in which messages gather until they are written together.

use bytes::BytesMut;

/// After a batch up to this length its memory is used again; what is larger is given back, so that a node that is idle
/// does not keep it.
const KEPT: usize = 64 << 10;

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
            self.bytes.reserve(self.last);
        }
        &mut self.bytes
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
        if self.last > KEPT { std::mem::take(&mut self.bytes) } else { self.bytes.split() }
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
}

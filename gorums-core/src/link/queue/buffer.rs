//! A buffer that collects messages so that they can be written together.

use std::mem::DropGuard;

use bytes::BytesMut;

/// A buffer up to this size is kept for the next batch. Larger ones are released, so that idle nodes hold
/// little memory.
const MAX_RETAINED_BYTES: usize = 64 << 10;

/// A buffer that collects encoded messages, back to back, for the next batch.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    pub(super) bytes: BytesMut,
    /// The size of the previous batch in bytes, which is reserved for the next one.
    last_batch_len: usize,
}

impl Buffer {
    /// Creates a buffer that reserves `bytes` bytes for its first batch.
    #[cfg(feature = "grpc")]
    pub(crate) fn expecting(bytes: usize) -> Self {
        Self { bytes: BytesMut::new(), last_batch_len: bytes }
    }

    /// Returns the buffer for appending a message. An empty buffer first reserves the size of the previous
    /// batch.
    #[inline]
    pub(crate) fn reserve_for_append(&mut self) -> &mut BytesMut {
        if self.bytes.is_empty() && self.bytes.capacity() < self.last_batch_len {
            self.bytes.reserve(self.last_batch_len);
        }
        &mut self.bytes
    }

    /// Appends a message by calling `encode`. If `encode` panics, the partial message is removed.
    #[inline(always)]
    pub(crate) fn append(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let start = self.bytes.len();
        let mut buffer = DropGuard::new(self.reserve_for_append(), |buffer| buffer.truncate(start));
        encode(&mut buffer);
        DropGuard::dismiss(buffer);
    }

    /// Takes all messages.
    pub(crate) fn take(&mut self) -> BytesMut {
        self.last_batch_len = self.bytes.len();
        // Avoid splitting an empty buffer, which costs two atomic operations. It is empty whenever a batch
        // contains only long or local requests.
        let messages = if self.bytes.is_empty() { BytesMut::new() } else { self.bytes.split() };
        if self.last_batch_len.max(self.bytes.capacity() / 2) > MAX_RETAINED_BYTES {
            self.bytes = BytesMut::new();
        }
        messages
    }

    /// Removes and returns the last `len` bytes. They are copied, so that the buffer keeps its spare
    /// capacity.
    pub(crate) fn take_tail(&mut self, len: usize) -> BytesMut {
        let start = self.bytes.len() - len;
        let last = BytesMut::from(&self.bytes[start..]);
        self.bytes.truncate(start);
        last
    }

    /// Frees the memory of an empty buffer.
    pub(crate) fn trim(&mut self) {
        if self.bytes.is_empty() {
            *self = Self::default();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reuses_memory_up_to_retention_limit() {
        let mut buffer = Buffer::default();
        for _ in 0..3 {
            buffer.reserve_for_append().resize(MAX_RETAINED_BYTES, 0);
            let address = buffer.take().as_ptr();
            buffer.reserve_for_append().resize(MAX_RETAINED_BYTES, 0);
            assert_eq!(buffer.take().as_ptr(), address);
        }

        buffer.reserve_for_append().resize(MAX_RETAINED_BYTES + 1, 0);
        drop(buffer.take());
        assert_eq!(buffer.bytes.capacity(), 0);

        buffer.reserve_for_append();
        assert!(buffer.bytes.capacity() > MAX_RETAINED_BYTES);
    }
}

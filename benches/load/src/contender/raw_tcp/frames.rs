//! Framing for the raw TCP router. A frame consists of the length of the remainder (`u32`), the call id
//! (`u64`), the requested reply length (`u32`), and the payload.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;

use crate::message::MAX_REPLY;

/// The size of the length prefix.
const LENGTH: usize = 4;
/// The size of the whole header, including the length prefix.
const HEAD: usize = LENGTH + 12;
/// The target number of bytes per read or write.
const BATCH: usize = 64 << 10;
/// The maximum number of frames taken from the queue at a time.
const BATCH_FRAMES: usize = 256;

/// A request or a reply.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Frame {
    pub(super) id: u64,
    pub(super) reply_bytes: u32,
    pub(super) payload: Bytes,
}

impl Frame {
    fn put(&self, buffer: &mut impl BufMut) {
        buffer.put_u32((HEAD - LENGTH + self.payload.len()) as u32);
        buffer.put_u64(self.id);
        buffer.put_u32(self.reply_bytes);
        buffer.put_slice(&self.payload);
    }
}

/// Writes frames until the queue is closed, coalescing queued frames into writes of about [`BATCH`] bytes.
pub(super) async fn write_frames(
    mut writer: OwnedWriteHalf,
    mut queued: mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let mut frames = Vec::with_capacity(BATCH_FRAMES);
    let mut buffer = Vec::with_capacity(BATCH);

    while queued.recv_many(&mut frames, BATCH_FRAMES).await > 0 {
        for frame in frames.drain(..) {
            frame.put(&mut buffer);
            if buffer.len() >= BATCH {
                writer.write_all(&buffer).await?;
                buffer.clear();
            }
        }
        writer.write_all(&buffer).await?;
        buffer.clear();
    }
    Ok(())
}

/// Splits a byte stream into frames without copying their payloads.
pub(super) struct FrameReader<R = OwnedReadHalf> {
    reader: R,
    buffer: BytesMut,
}

impl<R: AsyncReadExt + Unpin> FrameReader<R> {
    pub(super) fn new(reader: R) -> Self {
        Self { reader, buffer: BytesMut::with_capacity(BATCH) }
    }

    /// Returns the next frame, or `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(Some(frame));
            }

            if self.buffer.capacity() - self.buffer.len() < BATCH / 8 {
                self.buffer.reserve(BATCH);
            }
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Removes the first frame from the buffer, or returns `None` if the frame is incomplete.
    fn take_frame(&mut self) -> io::Result<Option<Frame>> {
        let Some(mut head) = self.buffer.get(..HEAD) else { return Ok(None) };
        let len = head.get_u32() as usize;
        if !(HEAD - LENGTH..=2 * MAX_REPLY).contains(&len) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid frame length"));
        }
        if self.buffer.len() < LENGTH + len {
            return Ok(None);
        }

        let id = head.get_u64();
        let reply_bytes = head.get_u32();
        let mut payload = self.buffer.split_to(LENGTH + len).freeze();
        payload.advance(HEAD);
        Ok(Some(Frame { id, reply_bytes, payload }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip() {
        let frames = [0, 1, 16, 200_000].map(|len| Frame {
            id: len as u64,
            reply_bytes: 7,
            payload: vec![9; len].into(),
        });
        let mut bytes = Vec::new();
        for frame in &frames {
            frame.put(&mut bytes);
        }

        let mut reader = FrameReader::new(&bytes[..]);
        for frame in frames {
            assert_eq!(reader.next().await.unwrap(), Some(frame));
        }
        assert_eq!(reader.next().await.unwrap(), None);
    }

    #[tokio::test]
    async fn rejects_invalid_frame_lengths() {
        for len in [0_u32, 11, u32::MAX] {
            let mut bytes = len.to_be_bytes().to_vec();
            bytes.extend([0; 12]);
            assert!(FrameReader::new(&bytes[..]).next().await.is_err());
        }
    }
}

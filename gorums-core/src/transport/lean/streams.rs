//! The streams of a [socket](super::Socket): their unread data, and their flow control in both directions.

use std::collections::VecDeque;
use std::mem;
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::frame::{CREDIT, Head};
use super::tuning::WindowSize;
use crate::transport::STREAM_WINDOW;

const WINDOW: usize = STREAM_WINDOW as usize;
/// The maximum number of unread frames that a stream keeps separately. Further frames are copied, because
/// each frame keeps its whole read buffer alive.
const MAX_UNREAD: usize = 16;

/// A connection's streams, sorted by id. Most connections have only one, which is stored inline.
#[derive(Default)]
pub(super) struct Streams(SmallVec<Stream, 1>);

impl Streams {
    /// Returns the index of a stream, or the index at which to insert it.
    fn find(&self, id: u32) -> Result<usize, usize> {
        self.0.binary_search_by_key(&id, |stream| stream.id)
    }

    pub(super) fn get(&self, id: u32) -> Option<&Stream> {
        self.0.get(self.find(id).ok()?)
    }

    pub(super) fn get_mut(&mut self, id: u32) -> Option<&mut Stream> {
        let index = self.find(id).ok()?;
        self.0.get_mut(index)
    }

    pub(super) fn get_or_insert(&mut self, id: u32) -> &mut Stream {
        let index = self.find(id).unwrap_or_else(|index| {
            self.0.insert(index, Stream { id, window: WINDOW, credit: WINDOW, ..Stream::default() });
            index
        });
        &mut self.0[index]
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Stream> {
        self.0.iter_mut()
    }

    /// Returns the number of streams with an id above `id`.
    pub(super) fn count_above(&self, id: u32) -> usize {
        self.0.len() - self.0.partition_point(|stream| stream.id <= id)
    }

    pub(super) fn remove(&mut self, id: u32) {
        if let Ok(index) = self.find(id) {
            self.0.remove(index);
        }
    }

    /// Removes the streams whose ids lie strictly between `low` and `high`.
    pub(super) fn remove_between(&mut self, low: u32, high: u32) {
        self.0.retain(|stream| stream.id <= low || stream.id >= high);
    }

    /// Frees the capacity left by streams that have ended.
    pub(super) fn trim(&mut self) {
        self.0.shrink_to_fit();
    }
}

#[derive(Default)]
pub(super) struct Stream {
    id: u32,
    pub(super) received: VecDeque<BytesMut>,
    /// How many bytes the peer may still send.
    window: usize,
    /// How many bytes have been consumed but not yet returned to the peer as credit.
    pub(super) released: usize,
    pub(super) size: WindowSize,
    /// How many bytes this end may send.
    pub(super) credit: usize,
    /// The value that the socket's `written` counter will have once this stream's data has been written.
    pub(super) sent_at: u64,
    /// The value that the socket's `written` counter will have once this stream's last credit has been
    /// written.
    granted_at: u64,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl Stream {
    /// Queues received data, and returns the reader to wake.
    #[inline]
    pub(super) fn add_data(&mut self, data: BytesMut) -> Result<Option<Waker>, &'static str> {
        self.window = self.window.checked_sub(data.len()).ok_or("more data than it was allowed to")?;
        match self.received.get_mut(MAX_UNREAD - 1) {
            Some(last) => last.extend_from_slice(&data),
            None => self.received.push_back(data),
        }
        Ok(self.reader.take())
    }

    /// Adds send credit, and returns the writer to wake.
    pub(super) fn add_credit(&mut self, bytes: u32) -> Option<Waker> {
        self.credit = self.credit.saturating_add(bytes as usize);
        self.writer.take()
    }

    /// Returns whether the released bytes exceed half of the peer's remaining window, or a third of the
    /// initial window.
    pub(super) fn owes_credit(&self) -> bool {
        self.released > (self.window / 2).min(WINDOW / 3)
    }

    /// Queues the credit owed to the peer, unless the previous credit has not been written yet. Returns
    /// whether a frame was queued.
    #[inline]
    pub(super) fn grant(
        &mut self,
        output: &mut BytesMut,
        written: u64,
        round_trip: Option<Duration>,
    ) -> bool {
        let is_due = self.owes_credit() && self.granted_at <= written;
        if is_due {
            let credit = self.size.credit(
                mem::take(&mut self.released),
                round_trip.unwrap_or_default(),
                Instant::now(),
            );
            put_credit(output, self.id, credit);
            self.window += credit;
            self.granted_at = written + output.len() as u64;
        }
        is_due
    }
}

pub(super) fn put_credit(output: &mut BytesMut, stream: u32, bytes: usize) {
    output.extend_from_slice(&Head { len: 4, kind: CREDIT, stream }.to_bytes());
    output.extend_from_slice(&(bytes as u32).to_be_bytes());
}

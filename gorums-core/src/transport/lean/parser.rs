//! Splits a peer's input into lean frames and bytes for `h2`. This module does no I/O.

use std::mem;

use bytes::{Buf, BytesMut};

use super::frame::{self, CREDIT, DATA, HEAD, HEADERS, Head};

/// The spare capacity beyond the current frame in a busy connection's read buffer. It lets one read fetch
/// many short frames.
pub(super) const READ: usize = 4 << 10;
/// The spare capacity for a new connection, which is enough for settings, headers and pings. It grows only
/// when frames arrive together, so a connection with one call at a time keeps a small buffer.
const INITIAL_READ: usize = 512;

/// Parses one direction of a connection, whose frames carry up to `MAX` bytes of payload.
///
/// Append bytes to the [buffer](Self::buffer), then call [`next_frame`](Self::next_frame) until it returns
/// `None`.
pub(super) struct Parser<const MAX: usize> {
    /// Input that does not form a complete frame yet.
    input: BytesMut,
    /// How many bytes of the client's preface have yet to arrive.
    preface: usize,
    lean: Option<bool>,
    /// The length of the last frame, used to predict the length of the next.
    last: usize,
    /// The capacity to allocate beyond the current frame, from [`INITIAL_READ`] up to [`READ`].
    read_ahead: usize,
}

/// A parsed unit of input.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Data {
        stream: u32,
        content: BytesMut,
    },
    Credit {
        stream: u32,
        bytes: u32,
    },
    /// A HEADERS frame for `h2`. Data frames for this stream may follow.
    Headers {
        stream: u32,
        frame: BytesMut,
    },
    /// Any other bytes for `h2`.
    Http2(BytesMut),
}

impl<const MAX: usize> Parser<MAX> {
    /// Creates a parser that expects `preface` bytes before the first frame. Unless this end `offers` lean
    /// frames, all input goes to `h2`.
    pub(super) fn new(preface: usize, offers: bool) -> Self {
        Self {
            input: BytesMut::with_capacity(preface),
            preface,
            lean: (!offers).then_some(false),
            last: 0,
            read_ahead: INITIAL_READ,
        }
    }

    /// Returns whether lean frames are in use, or `None` before the first frame.
    pub(super) fn is_lean(&self) -> Option<bool> {
        self.lean
    }

    /// Returns the input buffer, with room for the rest of the current frame. The preface is read on its own
    /// so that the keepalive, which starts after the preface, sees the first frame arrive.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        let missing = Head::parse(&self.input).map(|head| (HEAD + head.len).saturating_sub(self.input.len()));
        let wanted = missing.map_or(self.last, |missing| missing.min(MAX)) + 2 * HEAD;
        if self.input.capacity() - self.input.len() < wanted && self.preface == 0 {
            self.input.reserve(wanted + self.read_ahead);
        }
        &mut self.input
    }

    /// Rewinds to the start of the buffer, if none of its frames are still in use. A connection with one call
    /// at a time then always reads into the same memory, and never allocates.
    pub(super) fn rewind(&mut self) {
        if self.input.is_empty() {
            // Requesting more than the remaining capacity reclaims the consumed space at the front.
            let _ = self.input.try_reclaim(self.input.capacity() + 1);
        }
    }

    /// Frees the buffer, unless it holds the beginning of a frame.
    pub(super) fn trim(&mut self) {
        if self.input.is_empty() && self.preface == 0 {
            self.input = BytesMut::new();
            self.last = 0;
            self.read_ahead = INITIAL_READ;
        }
    }

    /// Returns the next frame, or `None` if more input is needed. An error describes the peer's invalid
    /// input, and is permanent.
    #[inline]
    pub(super) fn next_frame(&mut self) -> Result<Option<Frame>, &'static str> {
        if self.lean != Some(true) {
            let unframed = self.unframed();
            if self.lean != Some(true) {
                return Ok((!unframed.is_empty()).then_some(Frame::Http2(unframed)));
            }
        }

        let Some(Head { len, kind, stream }) = Head::parse(&self.input) else { return Ok(None) };
        if len > MAX {
            return Err("a frame that is too long");
        }
        let Some(content) = self.input.get(HEAD..HEAD + len) else { return Ok(None) };
        self.last = len;

        Ok(Some(match kind {
            DATA => {
                self.read_ahead = READ.min(self.read_ahead + self.input.len() - HEAD - len);
                self.input.advance(HEAD);
                Frame::Data { stream, content: self.input.split_to(len) }
            }
            CREDIT => {
                let bytes = content.try_into().map_err(|_| "a credit frame with an invalid length")?;
                self.input.advance(HEAD + len);
                Frame::Credit { stream, bytes: u32::from_be_bytes(bytes) }
            }
            HEADERS => Frame::Headers { stream, frame: self.input.split_to(HEAD + len) },
            _ => Frame::Http2(self.input.split_to(HEAD + len)),
        }))
    }

    /// Takes the preface, or all input from a peer that does not use lean frames. The first frame determines
    /// whether the peer uses them.
    #[cold]
    fn unframed(&mut self) -> BytesMut {
        if self.preface > 0 {
            let len = self.preface.min(self.input.len());
            self.preface -= len;
            return self.input.split_to(len);
        }

        self.lean = self.lean.or_else(|| frame::announces(&self.input));
        if self.lean == Some(false) { mem::take(&mut self.input) } else { BytesMut::new() }
    }
}

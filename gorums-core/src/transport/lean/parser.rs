//! Splits what a peer sends into lean frames and bytes for `h2`. Pure.

use std::mem;

use bytes::{Buf, BytesMut};

use super::frame::{self, CREDIT, DATA, HEAD, HEADERS, Head};

/// The room that the read buffer of a busy connection has beyond the current frame, so that one read takes many short frames.
pub(super) const READ: usize = 4 << 10;
/// The same room for a new connection: enough for settings, headers and pings. It grows when frames arrive
/// together, so a connection with one call at a time keeps a small buffer.
const INITIAL_READ: usize = 512;

/// The parser of one direction of a connection, whose frames have up to `MAX` bytes of content.
///
/// Append bytes to its [buffer](Self::buffer), then take [frames](Self::next_frame) until there is none.
pub(super) struct Parser<const MAX: usize> {
    /// Bytes that are no whole frame yet.
    input: BytesMut,
    /// How much of the client's preface is yet to come.
    preface: usize,
    lean: Option<bool>,
    /// The length of the last frame: the next one is likely to be as long.
    last: usize,
    /// The room to allocate beyond the current frame, from [`INITIAL_READ`] up to [`READ`].
    read_ahead: usize,
}

/// A part of the input.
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
    /// A frame of headers, for `h2`. Data of this stream may follow.
    Headers {
        stream: u32,
        frame: BytesMut,
    },
    /// Any other bytes for `h2`.
    Http2(BytesMut),
}

impl<const MAX: usize> Parser<MAX> {
    /// The first frame follows `preface` bytes. Unless this end `offers` lean frames, everything is for `h2`.
    pub(super) fn new(preface: usize, offers: bool) -> Self {
        Self {
            input: BytesMut::with_capacity(preface),
            preface,
            lean: (!offers).then_some(false),
            last: 0,
            read_ahead: INITIAL_READ,
        }
    }

    /// Whether lean frames are used; `None` before the first frame.
    pub(super) fn is_lean(&self) -> Option<bool> {
        self.lean
    }

    /// Where to append input. It has room for the rest of the current frame. The preface is read alone, so that the
    /// keepalive, which starts after it, sees the first frame arrive.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        let missing = Head::parse(&self.input).map(|head| (HEAD + head.len).saturating_sub(self.input.len()));
        let wanted = missing.map_or(self.last, |missing| missing.min(MAX)) + 2 * HEAD;
        if self.input.capacity() - self.input.len() < wanted && self.preface == 0 {
            self.input.reserve(wanted + self.read_ahead);
        }
        &mut self.input
    }

    /// Goes back to the start of the buffer, if no frame in it is in use any more. A connection with one call at a time then
    /// always reads into the same memory, and allocates none.
    pub(super) fn rewind(&mut self) {
        if self.input.is_empty() {
            // Asking for more than the room that is left reclaims the part in front of it.
            let _ = self.input.try_reclaim(self.input.capacity() + 1);
        }
    }

    /// Frees the buffer, unless it holds the beginning of a frame.
    pub(super) fn trim(&mut self) {
        if self.input.is_empty() && self.preface == 0 {
            (self.input, self.last, self.read_ahead) = (BytesMut::new(), 0, INITIAL_READ);
        }
    }

    /// `None` if more input is needed. An error says what the peer has sent, and is final.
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
                let bytes = content.try_into().map_err(|_| "a credit frame of the wrong length")?;
                self.input.advance(HEAD + len);
                Frame::Credit { stream, bytes: u32::from_be_bytes(bytes) }
            }
            HEADERS => Frame::Headers { stream, frame: self.input.split_to(HEAD + len) },
            _ => Frame::Http2(self.input.split_to(HEAD + len)),
        }))
    }

    /// Takes the preface, or all input of a peer without lean frames. The first frame tells which kind of peer it is.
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

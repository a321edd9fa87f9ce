//! The wire format of lean frames. This module does no I/O.
//!
//! Lean frames extend HTTP/2 (RFC 9113, section 5.5) with one setting and two frame types. Other peers ignore
//! the setting, and proxies do not forward it.
//!
//! - The *announcement* is setting `0xf607` with value `gor1`, as the first setting of the first frame. Lean
//!   frames are used only if both ends announce them.
//! - A *data* frame has type `0xf6` and its stream's id, and is at most 256 KiB long. These frames are sent
//!   only after the client's headers for that stream.
//! - A *credit* frame has type `0xf7`, and holds a 32-bit big-endian integer: the number of additional bytes
//!   that the peer may send on this stream. Zero grants nothing, and only shows that the receiver is alive.
//!
//! Both frames start with the standard nine-byte HTTP/2 frame header. Each direction of a stream starts with
//! a window of 4 MiB.

/// The length of the preface that an HTTP/2 client sends before its first frame.
pub(crate) const PREFACE: usize = 24;
/// The length of a frame header.
pub(crate) const HEAD: usize = 9;

/// The frame type that carries a node stream's data.
pub(super) const DATA: u8 = 0xf6;
/// The frame type that lets the peer send more data. Its payload is a byte count, as a 32-bit big-endian
/// integer.
pub(super) const CREDIT: u8 = 0xf7;
/// The standard HTTP/2 frame types that the socket inspects.
pub(super) const HEADERS: u8 = 0x01;
const SETTINGS: u8 = 0x04;

/// The id and value of the setting that announces lean frames. It must be the first setting in the first
/// frame.
pub(crate) const SETTING: [u8; 6] = *b"\xf6\x07gor1";

/// A frame header, without the flags.
#[derive(Clone, Copy)]
pub(crate) struct Head {
    /// The length of the payload.
    pub(crate) len: usize,
    pub(super) kind: u8,
    pub(super) stream: u32,
}

impl Head {
    /// Parses the header at the start of `bytes`, or returns `None` if the header is incomplete.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, _flags, stream @ ..] = bytes.first_chunk::<HEAD>()?;
        Some(Self {
            len: u32::from_be_bytes([0, high, middle, low]) as usize,
            kind,
            stream: u32::from_be_bytes(stream),
        })
    }

    /// Parses the header at the start of `bytes`, or returns `None` if the frame is incomplete.
    pub(super) fn of_whole_frame(bytes: &[u8]) -> Option<Self> {
        Self::parse(bytes).filter(|head| bytes.len() >= HEAD + head.len)
    }

    pub(super) fn to_bytes(self) -> [u8; HEAD] {
        let [_, high, middle, low] = (self.len as u32).to_be_bytes();
        let [a, b, c, d] = self.stream.to_be_bytes();
        [high, middle, low, self.kind, 0, a, b, c, d]
    }
}

/// Returns whether a peer's first frame announces lean frames, or `None` if more bytes are needed to tell.
pub(super) fn announces(first: &[u8]) -> Option<bool> {
    let head = Head::parse(first)?;
    Some(head.kind == SETTINGS && head.len >= SETTING.len() && *first[HEAD..].first_chunk()? == SETTING)
}

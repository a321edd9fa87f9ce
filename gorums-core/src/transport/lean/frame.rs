//! The bytes of lean frames. Pure.
//!
//! They extend HTTP/2 (RFC 9113, section 5.5) by a setting and two types of frames. Other peers ignore the setting, and
//! proxies do not pass it on.

/// The length of what a client of HTTP/2 sends in front of its first frame.
pub(crate) const PREFACE: usize = 24;
/// The length of the head of a frame.
pub(crate) const HEAD: usize = 9;

/// The type of a frame with data of a node stream.
pub(super) const DATA: u8 = 0xf6;
/// The type of a frame that lets the peer send more data. It has the number of bytes, in 32 bits, big-endian.
pub(super) const CREDIT: u8 = 0xf7;
/// The types of HTTP/2 that matter here.
pub(super) const HEADERS: u8 = 0x01;
const SETTINGS: u8 = 0x04;

/// The setting that announces lean frames, and its value. It is the first setting of the first frame.
pub(crate) const SETTING: [u8; 6] = *b"\xf6\x07gor1";

/// The head of a frame, without its flags.
#[derive(Clone, Copy)]
pub(crate) struct Head {
    /// The length of the content.
    pub(crate) len: usize,
    pub(super) kind: u8,
    pub(super) stream: u32,
}

impl Head {
    /// The head at the start of `bytes`, if all of it is there.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let &[high, middle, low, kind, _flags, stream @ ..] = bytes.first_chunk::<HEAD>()?;
        Some(Self {
            len: u32::from_be_bytes([0, high, middle, low]) as usize,
            kind,
            stream: u32::from_be_bytes(stream),
        })
    }

    /// The head at the start of `bytes`, if all of its frame is there.
    pub(super) fn of_whole_frame(bytes: &[u8]) -> Option<Self> {
        Self::parse(bytes).filter(|head| bytes.len() >= HEAD + head.len)
    }

    pub(super) fn to_bytes(self) -> [u8; HEAD] {
        let ([_, high, middle, low], [a, b, c, d]) =
            ((self.len as u32).to_be_bytes(), self.stream.to_be_bytes());
        [high, middle, low, self.kind, 0, a, b, c, d]
    }
}

/// Whether the first frame of a peer announces lean frames; `None` until enough of it is there.
pub(super) fn announces(first: &[u8]) -> Option<bool> {
    let head = Head::parse(first)?;
    Some(head.kind == SETTINGS && head.len >= SETTING.len() && *first[HEAD..].first_chunk()? == SETTING)
}

//! A message behind a trait object, so that the code which sends it is compiled once, and not for each type of message.

use bytes::{Bytes, BytesMut};

use crate::codec::payload::Payload;
use crate::codec::{Encoding, Format, MessageError};

/// A message of any type.
pub(crate) trait AnyMessage {
    /// The length with which the message counts towards limits if it stays in the process.
    fn local_len(&self) -> Result<usize, MessageError>;

    /// The length of the encoded message, if it is known without encoding the message, and encoding cannot fail.
    fn measure(&self) -> Option<usize>;

    /// Appends a message that [`measure`](Self::measure) has a length for.
    fn write_measured(&self, buf: &mut BytesMut);

    /// Encodes a message that [`measure`](Self::measure) has no length for.
    fn encode_unmeasured(&self) -> Result<Bytes, MessageError>;

    /// A copy for a node in this process.
    fn copy(&self) -> Payload;
}

impl dyn AnyMessage + '_ {
    /// Does everything about encoding that may fail.
    #[inline(always)]
    pub(crate) fn writable(&self) -> Result<Writable<'_>, MessageError> {
        match self.measure() {
            Some(len) => Ok(Writable::Measured { message: self, len }),
            None => self.encode_unmeasured().map(Writable::Encoded),
        }
    }
}

/// A message that is ready to be written: its length is known, and writing it does not fail.
pub(crate) enum Writable<'a> {
    Measured { message: &'a dyn AnyMessage, len: usize },
    Encoded(Bytes),
}

impl Writable<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Measured { len, .. } => *len,
            Self::Encoded(message) => message.len(),
        }
    }

    /// Appends the message.
    pub(crate) fn write(&self, buf: &mut BytesMut) {
        match self {
            Self::Measured { message, .. } => message.write_measured(buf),
            Self::Encoded(message) => buf.extend_from_slice(message),
        }
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        match self {
            Self::Measured { message, len } => {
                let mut bytes = BytesMut::with_capacity(len);
                message.write_measured(&mut bytes);
                bytes.freeze()
            }
            Self::Encoded(message) => message,
        }
    }
}

/// A message, and how it is encoded.
pub(crate) struct Typed<T: 'static> {
    pub(crate) message: T,
    pub(crate) codec: &'static Format<T>,
}

impl<T> Typed<T> {
    /// Passes the message on within the process, without encoding it.
    pub(crate) fn into_payload(self) -> Payload {
        (self.codec.keep)(self.message, self.codec)
    }
}

impl<T> AnyMessage for Typed<T> {
    fn local_len(&self) -> Result<usize, MessageError> {
        match self.codec.encoding {
            Encoding::Measured { len, .. } => Ok(len(&self.message)),
            Encoding::Whole { len, .. } => len(&self.message),
        }
    }

    fn measure(&self) -> Option<usize> {
        let Encoding::Measured { len, .. } = self.codec.encoding else { return None };
        Some(len(&self.message))
    }

    fn encode_unmeasured(&self) -> Result<Bytes, MessageError> {
        let Encoding::Whole { encode, .. } = self.codec.encoding else { unreachable!("it can be measured") };
        encode(&self.message)
    }

    fn write_measured(&self, buf: &mut BytesMut) {
        if let Encoding::Measured { encode, .. } = self.codec.encoding {
            encode(&self.message, buf);
        }
    }

    fn copy(&self) -> Payload {
        (self.codec.keep)((self.codec.copy)(&self.message), self.codec)
    }
}

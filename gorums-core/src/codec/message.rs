//! Type-erased messages. They let the sending code be compiled once, instead of once per message type.

use bytes::{Bytes, BytesMut};

use crate::codec::payload::Payload;
use crate::codec::{Encoding, Format, MessageError};

/// A message of any type.
pub(crate) trait AnyMessage {
    /// Returns the length that counts towards limits when the message stays in the process.
    fn local_len(&self) -> Result<usize, MessageError>;

    /// Returns the encoded length, if it is known in advance and encoding cannot fail.
    fn measure(&self) -> Option<usize>;

    /// Appends the encoded message to `buf`. Call this only if [`measure`](Self::measure) returns `Some`.
    fn write_measured(&self, buf: &mut BytesMut);

    /// Encodes the message. Call this only if [`measure`](Self::measure) returns `None`.
    fn encode_unmeasured(&self) -> Result<Bytes, MessageError>;

    /// Copies the message for a node in this process.
    fn copy(&self) -> Payload;
}

impl dyn AnyMessage + '_ {
    /// Prepares the message for writing, by running every encoding step that can fail.
    #[inline(always)]
    pub(crate) fn writable(&self) -> Result<Writable<'_>, MessageError> {
        match self.measure() {
            Some(len) => Ok(Writable::Measured { message: self, len }),
            None => self.encode_unmeasured().map(Writable::Encoded),
        }
    }
}

/// A message that is ready to be written: its length is known, and writing it cannot fail.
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

    /// Appends the encoded message to `buf`.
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

/// A message together with its format.
pub(crate) struct Typed<T: 'static> {
    pub(crate) message: T,
    pub(crate) codec: &'static Format<T>,
}

impl<T> Typed<T> {
    /// Converts the message into an in-process payload, without encoding it.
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
        let Encoding::Whole { encode, .. } = self.codec.encoding else {
            unreachable!("expected an unmeasured encoding")
        };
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

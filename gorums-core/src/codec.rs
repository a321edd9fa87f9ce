//! Message encoding, and how messages are passed within a process.

pub(crate) mod arguments;
#[cfg(feature = "cbor")]
pub(crate) mod cbor;
#[cfg(any(feature = "cbor", feature = "postcard"))]
mod checked;
pub(crate) mod custom;
mod fields;
#[cfg(any(feature = "cbor", feature = "postcard"))]
mod limited;
pub(crate) mod message;
pub(crate) mod payload;
#[cfg(feature = "postcard")]
mod postcard;
#[cfg(any(feature = "cbor", feature = "postcard"))]
mod untyped;
#[cfg(feature = "postcard")]
mod variants;
#[cfg(feature = "zstd")]
pub(crate) mod zstd;

use bytes::{Bytes, BytesMut};
use prost::Message;

use crate::codec::message::Typed;
use crate::codec::payload::Payload;
use crate::util::one_line::OneLine;

/// The error for a message that could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", OneLine(.0))]
pub struct MessageError(String);

impl MessageError {
    /// Prefixes the error with the method name.
    pub(crate) fn of(self, method: &str) -> Self {
        Self(format!("{method}: {}", self.0))
    }

    /// Returns the method name that [`of`](Self::of) added.
    pub(crate) fn method(&self) -> Option<&str> {
        self.0.split_once(": ").map(|(method, _)| method)
    }
}

#[cfg(feature = "postcard")]
pub use self::postcard::{Postcard, postcard};

/// A type that can be used as a service's message with the default codec.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be used as a message in this service, because it is not a protobuf message",
    label = "not a protobuf message",
    note = "for your own struct, add `#[derive(Clone, PartialEq, prost::Message)]`, and a `#[prost(..)]` \
            attribute on each field",
    note = "to send an `Option`, a `Vec`, an array, a tuple, a map or an enum, wrap it in such a struct",
    note = "or send any of these as a serde type: use `#[gorums::service(codec = \"cbor\")]` and enable the \
            `cbor` feature",
    note = "protobuf has no `usize` or `isize`; use `u64` or `i64` instead",
    note = "instead of tonic's `Request<T>` or `Response<T>`, use `T`"
)]
pub trait ProstMessage: Message + Default + Clone + 'static {}

#[diagnostic::do_not_recommend]
impl<T: Message + Default + Clone + 'static> ProstMessage for T {}

/// Returns the format for a protobuf message. This is a separate function so that compiler errors point at
/// the type.
pub const fn prost<T: ProstMessage>() -> Format<T> {
    Format::PROST
}

/// Describes how messages of one type are encoded, and how they are passed within a process.
#[allow(missing_debug_implementations, reason = "only generated code can name it")]
pub struct Format<T: 'static> {
    pub(crate) encoding: Encoding<T>,
    pub(crate) open: fn(Payload) -> Result<T, MessageError>,
    pub(crate) decompressed_len: Option<fn(&[u8]) -> usize>,
    pub(crate) is_protobuf: bool,
    pub(crate) copy: fn(&T) -> T,
    pub(crate) keep: fn(T, &'static Self) -> Payload,
}

/// How a message is converted to bytes.
#[derive(Clone, Copy)]
pub(crate) enum Encoding<T: 'static> {
    /// The length is known in advance and encoding cannot fail, so the message is encoded directly into a
    /// stream's buffer.
    Measured { len: fn(&T) -> usize, encode: fn(&T, &mut BytesMut) },
    /// Encoding runs user code, which may fail or be nondeterministic, so the message is encoded once, up
    /// front. `len` is used for messages that stay in the process.
    Whole { len: fn(&T) -> Result<usize, MessageError>, encode: fn(&T) -> Result<Bytes, MessageError> },
}

impl<T> Format<T> {
    pub(crate) fn encoded(&self, message: &T) -> Result<Bytes, MessageError> {
        match self.encoding {
            Encoding::Measured { len, encode } => {
                let mut payload = BytesMut::with_capacity(len(message));
                encode(message, &mut payload);
                Ok(payload.freeze())
            }
            Encoding::Whole { encode, .. } => encode(message),
        }
    }
}

impl<T: Message + Default + Clone + 'static> Format<T> {
    pub(crate) const PROST: Self = Self {
        encoding: Encoding::Measured {
            len: T::encoded_len,
            // A `BytesMut` grows on demand, so no capacity check is needed.
            encode: |message, buf| message.encode_raw(buf),
        },
        open: |payload| {
            payload.open(|payload| T::decode(payload).map_err(|error| MessageError(error.to_string())))
        },
        copy: T::clone,
        keep: |message, codec| Payload::Value(Box::new(Typed { message, codec })),
        decompressed_len: None,
        is_protobuf: true,
    };
}

/// The format for `()`, which is always encoded as zero bytes.
pub(crate) static NOTHING: Format<()> = Format::PROST;

/// The payload of the request that opens an upload. It is deliberately invalid protobuf, so that a node
/// rejects it if the method takes a single request.
pub(crate) const OPENING: &[u8] = b"\x07gorums.Upload";

impl Format<()> {
    pub(crate) const OPENING: Self = Self {
        encoding: Encoding::Measured {
            len: |()| OPENING.len(),
            encode: |(), buf| buf.extend_from_slice(OPENING),
        },
        open: |payload| {
            let is_opening = payload.into_bytes()? == OPENING;
            is_opening
                .then_some(())
                .ok_or_else(|| MessageError("the method takes a stream of requests".to_owned()))
        },
        copy: |()| (),
        keep: |(), _| Payload::Encoded(Bytes::from_static(OPENING)),
        decompressed_len: None,
        is_protobuf: true,
    };
}

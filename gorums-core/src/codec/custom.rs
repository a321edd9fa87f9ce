//! The trait that users implement to choose how messages are encoded.

use std::any::type_name;
use std::error::Error;

use bytes::Bytes;

use crate::codec::message::Typed;
use crate::codec::payload::Payload;
use crate::codec::{Encoding, Format, MessageError};

/// Converts messages of type `T` to bytes and back.
///
/// Choose a codec for a service with `#[gorums::service(codec = MyCodec)]`, or for one method with
/// `#[quorumcall(codec = MyCodec)]`. Both ends must use the same codec, because messages do not identify it.
///
/// When a node calls itself, gorums clones the request instead of encoding it, except for upload chunks. The
/// request therefore keeps fields that encoding would omit, such as those with `#[serde(skip)]`.
///
/// ```
/// use gorums::{Codec, CodecError};
///
/// struct Utf8;
///
/// impl Codec<String> for Utf8 {
///     fn encode(message: &String) -> Result<Vec<u8>, CodecError> {
///         Ok(message.clone().into_bytes())
///     }
///     fn decode(bytes: &[u8]) -> Result<String, CodecError> {
///         Ok(str::from_utf8(bytes)?.to_owned())
///     }
///     fn encoded_len(message: &String) -> Result<usize, CodecError> {
///         Ok(message.len())
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a codec for `{T}`",
    note = "derive the traits that the codec needs on the message, or implement `gorums::Codec<{T}>` for `{Self}`",
    note = "instead of tonic's `Request<T>` or `Response<T>`, use `T`"
)]
pub trait Codec<T> {
    /// For a compressing codec, a function that returns the length to which [`decode`](Self::decode) would
    /// expand these bytes. A server counts that length towards
    /// [`max_peer_memory`](crate::ServerBuilder::max_peer_memory) before it decodes a request.
    const DECOMPRESSED_LEN: Option<fn(&[u8]) -> usize> = None;

    /// Whether the encoded bytes are plain protobuf. Only then can plain gRPC clients call the methods that
    /// use this codec.
    const IS_PROTOBUF: bool = false;

    /// Encodes a message. A request shared by several nodes is encoded only once. An error fails only its own
    /// call.
    fn encode(message: &T) -> Result<Vec<u8>, CodecError>;

    /// Decodes one whole message. The bytes come from a peer, so do not trust the lengths or the nesting in
    /// them.
    fn decode(bytes: &[u8]) -> Result<T, CodecError>;

    /// Returns the length of the encoded message in bytes. An estimate is enough.
    ///
    /// A message from a node to itself is not encoded, but this length still counts towards
    /// `max_message_size` and the queue limits.
    fn encoded_len(message: &T) -> Result<usize, CodecError>;

    /// Decodes a message from the buffer in which it arrived. Override this if messages can share that buffer
    /// instead of copying from it.
    fn decode_shared(bytes: Bytes) -> Result<T, CodecError> {
        Self::decode(&bytes)
    }

    /// Decodes a tuple of `count` method arguments. The sender's version of the method may have more or fewer
    /// arguments.
    #[doc(hidden)]
    fn decode_argument_tuple(bytes: Bytes, _count: usize) -> Result<T, CodecError> {
        Self::decode_shared(bytes)
    }
}

/// An error returned by a [`Codec`]. gorums adds the names of the method, the message type and the codec.
pub type CodecError = Box<dyn Error + Send + Sync>;

/// The default [`Codec`], which encodes protobuf with [prost](https://docs.rs/prost). You can wrap it in
/// another codec.
#[derive(Clone, Copy, Debug)]
pub struct Prost;

impl<T: prost::Message + Default> Codec<T> for Prost {
    const IS_PROTOBUF: bool = true;

    fn encode(message: &T) -> Result<Vec<u8>, CodecError> {
        Ok(message.encode_to_vec())
    }

    fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        Ok(T::decode(bytes)?)
    }

    fn encoded_len(message: &T) -> Result<usize, CodecError> {
        Ok(message.encoded_len())
    }

    fn decode_shared(bytes: Bytes) -> Result<T, CodecError> {
        Ok(T::decode(bytes)?)
    }
}

/// Returns the format for messages that are encoded with codec `C`.
pub const fn custom<C: Codec<T>, T: Clone + Send + Sync + 'static>() -> Format<T> {
    Format {
        encoding: Encoding::Whole {
            len: |message| C::encoded_len(message).map(|len| len.min(MAX_LEN)).map_err(describe::<C, T>),
            encode: |message| C::encode(message).map(Bytes::from).map_err(describe::<C, T>),
        },
        open: |payload| payload.open(|bytes| C::decode_shared(bytes).map_err(describe::<C, T>)),
        copy: T::clone,
        keep: |message, codec| Payload::Value(Box::new(Typed { message, codec })),
        decompressed_len: C::DECOMPRESSED_LEN,
        is_protobuf: C::IS_PROTOBUF,
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
pub(super) fn describe<C, T>(error: CodecError) -> MessageError {
    let reason = error.to_string();
    MessageError(format!("`{}` as `{}`: {reason:.MAX_REASON$}", type_name::<T>(), type_name::<C>()))
}

/// The cap on a codec's length estimate, so that adding the envelope's length cannot overflow.
const MAX_LEN: usize = usize::MAX / 2;
/// How many characters of a codec's error are kept. The error may quote a peer's entire message.
const MAX_REASON: usize = 1024;

//! A request or reply in transit. It is encoded, unless the caller and the handler are in the same process.

use std::any::{Any, TypeId};
use std::fmt;

use bytes::Bytes;

use crate::codec::MessageError;
use crate::codec::message::{AnyMessage, Typed, Writable};

/// A request or a reply.
pub(crate) enum Payload {
    Encoded(Bytes),
    /// An unencoded message that stays within this process.
    Value(Box<dyn Value>),
}

/// A message that a payload can hold without encoding it.
pub(crate) trait Value: AnyMessage + Any + Send + Sync {}

impl<T: Send + Sync + 'static> Value for Typed<T> {}

impl Payload {
    /// Extracts the message as a `T`. A value of another type is encoded and then decoded, because two types
    /// can share an encoding, for example if a service is generated twice.
    #[inline]
    pub(crate) fn open<T: 'static>(
        self,
        decode: impl FnOnce(Bytes) -> Result<T, MessageError>,
    ) -> Result<T, MessageError> {
        match self.into_value_or_bytes(TypeId::of::<Typed<T>>()) {
            Opened::Bytes(bytes) => decode(bytes),
            Opened::Value(value) => match value.downcast::<Typed<T>>() {
                Ok(typed) => Ok(typed.message),
                Err(_) => unreachable!("the payload's type was already checked"),
            },
            Opened::Unencodable(error) => Err(error),
        }
    }

    #[inline]
    fn into_value_or_bytes(self, wanted: TypeId) -> Opened {
        match self {
            Self::Encoded(bytes) => Opened::Bytes(bytes),
            Self::Value(value) if (&*value as &dyn Any).type_id() == wanted => Opened::Value(value),
            value @ Self::Value(_) => value.encode_for_other_type(),
        }
    }

    #[cold]
    fn encode_for_other_type(self) -> Opened {
        self.into_bytes().map_or_else(Opened::Unencodable, Opened::Bytes)
    }

    /// See [`AnyMessage::local_len`].
    pub(crate) fn local_len(&self) -> Result<usize, MessageError> {
        match self {
            Self::Encoded(payload) => Ok(payload.len()),
            Self::Value(value) => value.local_len(),
        }
    }

    pub(crate) fn into_bytes(self) -> Result<Bytes, MessageError> {
        match self {
            Self::Encoded(payload) => Ok(payload),
            Self::Value(value) => (&*value as &dyn AnyMessage).writable().map(Writable::into_bytes),
        }
    }
}

/// The contents of a payload, ready to be decoded or downcast to the receiver's message type.
enum Opened {
    Bytes(Bytes),
    /// A value of the type that the receiver expects.
    Value(Box<dyn Any>),
    Unencodable(MessageError),
}

impl Default for Payload {
    fn default() -> Self {
        Self::Encoded(Bytes::new())
    }
}

impl Clone for Payload {
    fn clone(&self) -> Self {
        match self {
            Self::Encoded(payload) => Self::Encoded(payload.clone()),
            Self::Value(value) => value.copy(),
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Encoded(payload) => f.debug_tuple("Encoded").field(payload).finish(),
            Self::Value(_) => f.debug_tuple("Value").finish_non_exhaustive(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::method::{CallType, Method};

    #[derive(Clone, PartialEq, prost::Message)]
    struct Number {
        #[prost(uint64, tag = "1")]
        value: u64,
    }

    static TEXTS: Method<String, ()> = Method::prost("test.Texts", CallType::Rpc);
    static NUMBERS: Method<Number, u64> = Method::prost("test.Numbers", CallType::Rpc);

    #[test]
    fn local_payload_is_not_encoded() {
        let text = "as it is".to_owned();
        let address = text.as_ptr();
        let payload = (TEXTS.request.keep)(text, &TEXTS.request);
        let copy = (TEXTS.request.open)(payload.clone()).unwrap();
        let text = (TEXTS.request.open)(payload).unwrap();

        assert_eq!(text.as_ptr(), address);
        assert_eq!(copy, text);
        assert_ne!(copy.as_ptr(), address);
    }

    #[test]
    fn local_payload_converts_to_type_with_same_encoding() {
        let payload = (NUMBERS.request.keep)(Number { value: 7 }, &NUMBERS.request);
        assert_eq!((NUMBERS.response.open)(payload.clone()), Ok(7));
        assert_eq!((NUMBERS.request.open)(payload), Ok(Number { value: 7 }));
    }
}

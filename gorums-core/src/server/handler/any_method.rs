//! Type-erased methods, which let an interceptor decode and encode the messages of any method.

use std::any::{Any, type_name};

use bytes::Bytes;
use tonic::Status;

use crate::codec::{Format, NOTHING};
use crate::method::{Exchange, Method};

/// A [`Method`] with its message types erased.
pub(crate) trait AnyMethod: Sync {
    fn request(&'static self) -> MessageType;

    /// Returns the reply type, as interceptors see it.
    fn reply(&'static self) -> MessageType;
}

impl<Req, Resp> AnyMethod for Method<Req, Resp> {
    fn request(&'static self) -> MessageType {
        MessageType::of(&self.request)
    }

    fn reply(&'static self) -> MessageType {
        let is_streaming = self.call_type().exchange() == Exchange::ReplyStream;
        if is_streaming { MessageType::of(&NOTHING) } else { MessageType::of(&self.response) }
    }
}

/// A method of a hosted tonic service, whose messages interceptors cannot read or replace.
#[cfg(feature = "grpc")]
pub(super) struct Opaque;

#[cfg(feature = "grpc")]
impl AnyMethod for Opaque {
    fn request(&'static self) -> MessageType {
        MessageType { name: "message of a tonic service", codec: &() }
    }

    fn reply(&'static self) -> MessageType {
        self.request()
    }
}

/// A message's type. It is checked at runtime, because a payload could decode as the wrong type without any
/// error.
#[derive(Clone, Copy)]
pub(crate) struct MessageType {
    name: &'static str,
    /// The [`Format`] for this type.
    codec: &'static (dyn Any + Send + Sync),
}

impl MessageType {
    fn of<T: 'static>(codec: &'static Format<T>) -> Self {
        Self { name: type_name::<T>(), codec }
    }

    pub(super) fn is<T: 'static>(self) -> bool {
        self.codec.is::<Format<T>>()
    }

    /// Returns the codec, or an error if the message type is not `T`.
    pub(super) fn codec<T: 'static>(self, what: &str, method: &str) -> Result<&'static Format<T>, Status> {
        self.codec.downcast_ref().ok_or_else(|| {
            let name = self.name;
            let other = type_name::<T>();
            Status::internal(format!("the {what} of {method} is a {name}, not a {other}"))
        })
    }

    pub(super) fn encoded<T: 'static>(self, message: &T, what: &str, method: &str) -> Result<Bytes, Status> {
        self.codec(what, method)?
            .encoded(message)
            .map_err(|error| Status::internal(format!("could not encode the {what} of {method}: {error}")))
    }
}

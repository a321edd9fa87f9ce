//! Lets interceptors, which serve all methods, decode and encode the messages of one.

use std::any::{Any, type_name};

use bytes::Bytes;
use tonic::Status;

use crate::codec::{Format, NOTHING};
use crate::method::{CallType, Method};

/// A [`Method`], whatever its message types are.
pub(crate) trait AnyMethod: Sync {
    fn name(&self) -> &'static str;

    fn request(&'static self) -> MessageType;

    /// The type of the reply that interceptors see.
    fn reply(&'static self) -> MessageType;
}

impl<Req, Resp> AnyMethod for Method<Req, Resp> {
    fn name(&self) -> &'static str {
        self.name()
    }

    fn request(&'static self) -> MessageType {
        MessageType::of(&self.request)
    }

    fn reply(&'static self) -> MessageType {
        let is_streaming = self.call_type() == CallType::StreamingQuorumCall;
        if is_streaming { MessageType::of(&NOTHING) } else { MessageType::of(&self.response) }
    }
}

/// The type of a message. It is checked, as a payload may also decode into a wrong type without an error.
#[derive(Clone, Copy)]
pub(crate) struct MessageType {
    name: &'static str,
    /// The codec of this type.
    codec: &'static (dyn Any + Send + Sync),
}

impl MessageType {
    fn of<T: 'static>(codec: &'static Format<T>) -> Self {
        Self { name: type_name::<T>(), codec }
    }

    pub(super) fn is<T: 'static>(self) -> bool {
        self.codec.is::<Format<T>>()
    }

    /// The codec, if messages are of this type.
    pub(super) fn codec<T: 'static>(self, what: &str, method: &str) -> Result<&'static Format<T>, Status> {
        self.codec.downcast_ref().ok_or_else(|| {
            let (name, other) = (self.name, type_name::<T>());
            Status::internal(format!("the {what} of {method} is a {name}, not a {other}"))
        })
    }

    pub(super) fn encoded<T: 'static>(self, message: &T, what: &str, method: &str) -> Result<Bytes, Status> {
        self.codec(what, method)?
            .encoded(message)
            .map_err(|error| Status::internal(format!("could not encode the {what} of {method}: {error}")))
    }
}

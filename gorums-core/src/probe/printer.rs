//! Lets a simulation print messages using their `Debug` implementations.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use bytes::Bytes;

use super::observer;
use super::show::{DebugMessage, Show};
use crate::codec::payload::Payload;
use crate::codec::{Encoding, Format};
use crate::method::Method;

/// A function that decodes and formats a payload, or returns `None` if decoding fails.
type DebugPayload = Arc<dyn Fn(&[u8]) -> Option<String> + Send + Sync + RefUnwindSafe + UnwindSafe>;

/// Describes how to print a method's requests or replies.
#[derive(Clone, Default)]
pub(crate) struct Printer {
    pub(crate) is_protobuf: bool,
    pub(crate) debug: Option<DebugPayload>,
    pub(crate) type_name: &'static str,
    pub(crate) is_one_way: bool,
}

impl Printer {
    fn new<T>(format: &Format<T>, debug: DebugMessage<T>, is_one_way: bool) -> Self {
        let open = format.open;
        let debug = debug.map(|debug| -> DebugPayload {
            Arc::new(move |bytes| {
                open(Payload::Encoded(Bytes::copy_from_slice(bytes))).ok().as_ref().map(debug)
            })
        });

        let is_protobuf = matches!(format.encoding, Encoding::Measured { .. });
        Self { is_protobuf, debug, type_name: std::any::type_name::<T>(), is_one_way }
    }
}

impl<Req, Resp> Method<Req, Resp> {
    /// Returns markers for the request and reply types.
    #[doc(hidden)]
    pub fn message_types(&self) -> (Show<Req>, Show<Resp>) {
        (Show::NEW, Show::NEW)
    }

    /// Registers this method's message printers with the current thread's simulation, if any.
    #[doc(hidden)]
    pub fn register_printers(&self, request: DebugMessage<Req>, reply: DebugMessage<Resp>) {
        if let Some(observer) = observer() {
            let is_one_way = self.call_type().is_one_way();
            observer.set_printers(
                self.name(),
                [
                    Printer::new(&self.request, request, is_one_way),
                    Printer::new(&self.response, reply, is_one_way),
                ],
            );
        }
    }
}

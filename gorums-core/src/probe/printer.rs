//! Lets a simulation print messages by their `Debug`. Only generated code knows whether a type has one.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use bytes::Bytes;

use super::observer;
use crate::codec::payload::Payload;
use crate::codec::{Encoding, Format};
use crate::method::Method;

/// Decodes a payload and prints it. `None` if it cannot be decoded.
type DebugPayload = Arc<dyn Fn(&[u8]) -> Option<String> + Send + Sync + RefUnwindSafe + UnwindSafe>;
type DebugMessage<T> = Option<fn(&T) -> String>;

/// The ways to print the requests or the replies of a method.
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
    /// The types of the request and the reply.
    #[doc(hidden)]
    pub fn message_types(&self) -> (MaybeDebug<Req>, MaybeDebug<Resp>) {
        (MaybeDebug(NoDebug(PhantomData)), MaybeDebug(NoDebug(PhantomData)))
    }

    /// Tells the simulation of this thread, if there is one, how to print the messages.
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

/// For a type without `Debug`, a call of `debug_printer` finds the method of [`NoDebug`].
pub struct MaybeDebug<T>(NoDebug<T>);

pub struct NoDebug<T>(PhantomData<T>);

impl<T: Debug> MaybeDebug<T> {
    #[allow(clippy::unused_self, clippy::unnecessary_wraps, reason = "it has the signature of its fallback")]
    pub fn debug_printer(&self) -> DebugMessage<T> {
        Some(|message| format!("{message:?}"))
    }
}

impl<T> NoDebug<T> {
    #[allow(clippy::unused_self, reason = "only methods are found through `Deref`")]
    pub fn debug_printer(&self) -> DebugMessage<T> {
        None
    }
}

impl<T> Deref for MaybeDebug<T> {
    type Target = NoDebug<T>;

    fn deref(&self) -> &NoDebug<T> {
        &self.0
    }
}

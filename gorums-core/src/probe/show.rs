//! Lets mocks and simulations print messages using `Debug`. Only generated code can detect whether a type
//! implements that trait.

use std::any::type_name;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Deref;

/// A function that formats the requests received by a mock.
pub(crate) type DebugRequests<Req> = fn(&[Req]) -> String;
/// A function that formats a message in a simulation, or `None` if the type does not implement `Debug`.
pub(super) type DebugMessage<T> = Option<fn(&T) -> String>;

/// Selects a printer for `Req`. If `Req` does not implement `Debug`, calls to `printer` and `debug_printer`
/// resolve through `Deref` to the fallbacks on [`Opaque`].
pub struct Show<Req>(Opaque<Req>);

pub struct Opaque<Req>(PhantomData<Req>);

impl<Req> Show<Req> {
    /// The only value of this type.
    pub const NEW: Self = Self(Opaque(PhantomData));
}

impl<Req: Debug> Show<Req> {
    /// Returns a printer that formats requests using `Debug`.
    pub fn printer(&self) -> DebugRequests<Req> {
        |requests| format!("{requests:?}")
    }

    /// Returns a printer that formats a single message for a simulation's trace.
    pub fn debug_printer(&self) -> DebugMessage<Req> {
        Some(|message| format!("{message:?}"))
    }
}

#[allow(clippy::unused_self, reason = "only methods are found through `Deref`")]
impl<Req> Opaque<Req> {
    /// Returns a printer that shows only the name of the request type.
    pub fn printer(&self) -> DebugRequests<Req> {
        |_| format!("[{}, which is not `Debug`]", type_name::<Req>())
    }

    pub fn debug_printer(&self) -> DebugMessage<Req> {
        None
    }
}

impl<Req> Deref for Show<Req> {
    type Target = Opaque<Req>;

    fn deref(&self) -> &Opaque<Req> {
        &self.0
    }
}

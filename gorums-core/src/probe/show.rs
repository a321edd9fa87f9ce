//! Lets mocks and simulations print messages by their `Debug`. Only generated code knows whether a type has one.

use std::any::type_name;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Deref;

/// Prints the requests of a mock.
pub(crate) type DebugRequests<Req> = fn(&[Req]) -> String;
/// Prints a message in a simulation. `None` for a type without `Debug`.
pub(super) type DebugMessage<T> = Option<fn(&T) -> String>;

/// For a type without `Debug`, `Show::<Req>::NEW.printer()` finds the method of [`Opaque`], and so does `debug_printer`.
pub struct Show<Req>(Opaque<Req>);

pub struct Opaque<Req>(PhantomData<Req>);

impl<Req> Show<Req> {
    /// The only value.
    pub const NEW: Self = Self(Opaque(PhantomData));
}

impl<Req: Debug> Show<Req> {
    /// Prints the requests themselves.
    pub fn printer(&self) -> DebugRequests<Req> {
        |requests| format!("{requests:?}")
    }

    /// Prints one message, for the trace of a simulation.
    pub fn debug_printer(&self) -> DebugMessage<Req> {
        Some(|message| format!("{message:?}"))
    }
}

#[allow(clippy::unused_self, reason = "only methods are found through `Deref`")]
impl<Req> Opaque<Req> {
    /// Prints only their type.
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

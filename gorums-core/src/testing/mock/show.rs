//! How a mock prints its requests: with `Debug` if they have it.

use std::any::type_name;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Deref;

/// Prints requests.
pub(super) type Printer<Req> = fn(&[Req]) -> String;

/// For a type without `Debug`, `Show::<Req>::NEW.printer()` finds the method of [`Opaque`].
pub struct Show<Req>(Opaque<Req>);

pub struct Opaque<Req>(PhantomData<Req>);

impl<Req> Show<Req> {
    /// The only value.
    pub const NEW: Self = Self(Opaque(PhantomData));
}

impl<Req: Debug> Show<Req> {
    /// Prints the requests themselves.
    pub fn printer(&self) -> Printer<Req> {
        |requests| format!("{requests:?}")
    }
}

impl<Req> Opaque<Req> {
    /// Prints only their type.
    #[allow(clippy::unused_self, reason = "only methods are found through `Deref`")]
    pub fn printer(&self) -> Printer<Req> {
        |_| format!("[{}, which is not `Debug`]", type_name::<Req>())
    }
}

impl<Req> Deref for Show<Req> {
    type Target = Opaque<Req>;

    fn deref(&self) -> &Opaque<Req> {
        &self.0
    }
}

//! Checks the auto traits of all public futures, streams and handles.
//!
//! The compiler derives auto traits from what a value holds, so adding a field or editing a function body can
//! remove one and break user code. Each line lists the traits that an item was released with. If a trait is
//! lost, that line stops compiling: fix the library, not the line.
//!
//! `.ci/shipped` also runs this test with no features enabled, because features change what futures hold.

/// Compiles only if the value on the left of each line has the traits on its right. `Sized` is a placeholder
/// for values without auto traits. Nothing is run.
macro_rules! has_traits {
    ($($value:expr => $first:ident $(+ $other:ident)*;)*) => {$(
        const _: fn() = || {
            fn has_traits(_: impl $first $(+ $other)*) {}
            has_traits($value);
        };
    )*};
}

mod calls;
mod complete;
mod handles;
mod nodes;
#[cfg(feature = "testing")]
mod testing;

/// A message type that has every auto trait, so that any missing trait is due to gorums.
type M = String;

/// A placeholder for a value of any type.
fn any<T>() -> T {
    unreachable!("the checks are compiled but never run")
}

//! The auto traits of all public futures, streams and handles.
//!
//! The compiler derives them from what a value holds, so a new field or an edit of a function's body can take one away and break a user's program.
//! Each line names those that an item has had in a release. If one is lost, that line does not compile: mend the library, not the line.
//!
//! `.ci/shipped` also runs this without any feature, because features change what futures hold.

/// Compiles only if the value on the left of each line has the traits on its right. `Sized` stands for no auto trait. Nothing is run.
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

/// A message. It has all auto traits, so only gorums can take one away.
type M = String;

/// Stands for any value of a type.
fn any<T>() -> T {
    unreachable!("the lines are only compiled")
}

//! `Debug` helpers for types that can or should show only some of their fields.

use std::fmt;

use tonic::Status;
use tonic::metadata::{KeyRef, MetadataMap};

/// Returns the keys of `metadata`, to show instead of the map. Its values may be tokens.
pub(crate) fn metadata_keys(metadata: &MetadataMap) -> Vec<&str> {
    let keys = metadata.keys().map(|key| match key {
        KeyRef::Ascii(key) => key.as_str(),
        KeyRef::Binary(key) => key.as_str(),
    });
    keys.collect()
}

/// Formats a status with only the keys of its metadata.
pub(crate) struct RedactedStatus<'a>(pub(crate) &'a Status);

impl fmt::Debug for RedactedStatus<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Status")
            .field("code", &self.0.code())
            .field("message", &self.0.message())
            .field("metadata", &metadata_keys(self.0.metadata()))
            .finish_non_exhaustive()
    }
}

/// Implements `Debug` using the type's name and the listed fields, as in
/// `impl_debug! { Node, |node| id = node.id() }`.
macro_rules! impl_debug {
    (
        $name:ident $(<$($lifetime:lifetime,)? $($param:ident $(: $bound:path)?),+>)?
        $(, |$this:ident| $($field:ident = $value:expr),+)?
    ) => {
        impl $(<$($param $(: $bound)?),+>)? std::fmt::Debug for $name $(<$($lifetime,)? $($param),+>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $(let $this = self;)?
                f.debug_struct(stringify!($name))$($(.field(stringify!($field), &$value))+)?.finish_non_exhaustive()
            }
        }
    };
}

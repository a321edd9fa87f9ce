//! How null and bytes are shown to a type that does not say what it expects.
//!
//! For `untagged`, `tag` and `flatten`, serde buffers values without their types, and tries the types afterwards. These
//! attributes were made for JSON: `()` matches only JSON's null, and a `String` takes bytes unless they are a list.

use std::cell::Cell;

/// The settings for one attempt to decode a message, and what that attempt has met.
#[derive(Default)]
pub(super) struct Untyped {
    /// Shows null as `None`, unlike JSON.
    pub(super) null_as_none: bool,
    /// Shows bytes as a list of numbers, like JSON.
    pub(super) bytes_as_list: bool,
    pub(super) has_null: Cell<bool>,
    pub(super) has_bytes: Cell<bool>,
    /// The number of all byte strings, with and without a type.
    pub(super) byte_strings: Cell<usize>,
}

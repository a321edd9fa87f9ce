//! Controls how null and byte strings are presented to types that use `deserialize_any`.
//!
//! For `untagged`, `tag` and `flatten`, serde buffers values without type information and tries the types
//! afterwards. These attributes were designed for JSON: `()` matches only a JSON-style null, and a `String`
//! accepts bytes unless they are presented as a list.

use std::cell::Cell;

/// The settings for one decoding attempt, and what that attempt encountered.
#[derive(Default)]
pub(super) struct Untyped {
    /// Whether to present null as `None`, rather than as `()` like JSON does.
    pub(super) null_as_none: bool,
    /// Whether to present bytes as a list of numbers, like JSON does.
    pub(super) bytes_as_list: bool,
    pub(super) has_null: Cell<bool>,
    pub(super) has_bytes: Cell<bool>,
    /// The total number of byte strings, both typed and untyped.
    pub(super) byte_strings: Cell<usize>,
}

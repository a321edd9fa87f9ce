//! In-flight calls: their options, the call table, and the state of each request.

pub(crate) mod entry;
pub(crate) mod options;
pub(crate) mod pending;

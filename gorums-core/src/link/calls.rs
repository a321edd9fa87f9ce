//! The calls in flight, as the link knows them: their options, their table, and what has become of each request.

pub(crate) mod entry;
pub(crate) mod options;
pub(crate) mod pending;

//! Measures how long requests wait at a server, and reports it to their callers.

pub(crate) mod load;
pub(crate) mod reporter;
mod running;

//! For every codec, call type and route, a value either arrives unchanged or is rejected with an error that
//! explains why.

mod errors;
mod messages;
mod metadata;
mod plain;
pub(crate) mod routes;
mod shapes;
mod statuses;

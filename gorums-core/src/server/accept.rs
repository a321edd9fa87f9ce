//! From a listener to a running node stream: accepts connections, shakes hands, and opens streams.

pub(crate) mod connection;
pub(crate) mod handshake;
pub(crate) mod listen;
#[cfg(feature = "mount")]
pub(crate) mod mount;
pub(crate) mod opening;
pub(crate) mod stream;

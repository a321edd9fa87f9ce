//! Tracks a server's members and clients, where they connect from, and the order of their streams.

pub(crate) mod fence;
pub(crate) mod numbering;
pub(crate) mod origin;
pub(crate) mod registry;
pub(crate) mod rejection_log;

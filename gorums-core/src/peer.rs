//! Peer identities, bans and limits. Both ends of a stream apply these rules.

pub(crate) mod access;
pub(crate) mod identity;

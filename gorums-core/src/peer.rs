//! Who a peer is, and what it may do: identities, bans and limits. Both ends of a stream use these rules.

pub(crate) mod access;
pub(crate) mod identity;

//! Who may talk to a server: refuses peers, keeps the members and clients, and applies their limits.

pub(crate) mod authenticate;
pub(crate) mod committee;
pub(crate) mod connect;
pub(crate) mod identity;
pub(crate) mod metered;
pub(crate) mod refusals;
pub(crate) mod registry;

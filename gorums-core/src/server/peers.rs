//! Who may talk to a server: refuses peers, keeps the members and clients, and applies their limits.

pub(crate) mod committee;
pub(crate) mod members_only;
pub(crate) mod metered;
pub(crate) mod origin;
pub(crate) mod refusal;
pub(crate) mod registry;

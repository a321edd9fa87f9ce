//! What callers do about overloaded nodes: they measure the wait, and refuse the surplus. Nodes report it in `server::overload`.

pub(crate) mod admission;

//! The work that successful calls leave with a slow node, and the rule by which that node is left behind (G2).

pub(crate) mod budget;
pub(crate) mod functions;

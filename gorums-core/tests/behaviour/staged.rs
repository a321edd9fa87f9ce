//! Tests staged quorum calls and failovers. The clock is paused and the network is in memory, so the only
//! delays are those that the tests inject.

mod balanced;
mod cluster;
mod equivalence;
mod failing_nodes;
mod failover;
mod intercepted;
mod measurements;
mod rounds;
mod slow_dials;
mod stages;
mod termination;

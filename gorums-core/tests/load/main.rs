//! Checks that the default options sustain useful work at any load and any network latency. The tests use
//! virtual time and seeded arrivals.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::cast_precision_loss,
    reason = "only tests use this"
)]

mod balanced;
mod deadlines;
mod distance;
mod latency_target;
mod limit;
mod operations;
mod overload;
mod shapes;
mod slow_minority;
mod slow_node;
mod world;

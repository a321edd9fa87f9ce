//! Useful work at any load and any distance, with default options. Time is virtual, and arrivals are seeded.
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
mod limit;
mod operations;
mod overload;
mod shapes;
mod slow_minority;
mod slow_node;
mod world;

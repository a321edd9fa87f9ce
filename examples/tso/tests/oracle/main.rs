//! What callers of the oracle can rely on: its clients, its nodes in one process, and the fence.
#![allow(clippy::unwrap_used)]

mod client;
mod clocks;
mod embedded;
mod fence;
mod identity;
mod releases;
mod restored;
mod simulation;

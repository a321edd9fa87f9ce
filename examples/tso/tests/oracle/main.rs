//! In-process tests of the oracle's guarantees, covering its client, its nodes and the fence.
#![allow(clippy::unwrap_used)]

mod client;
mod clocks;
mod embedded;
mod fence;
mod identity;
mod releases;
mod restored;
mod simulation;

//! Peers that mean harm, towards a server and towards a client: each is refused or ignored, nobody else is disturbed,
//! and nothing grows (G9, G2, G4).
//!
//! Each attack is made twice, the second time four times as large unless all of it is open at once, while others use
//! the same server: see [`scene`].
//! The long forms, with figures:
//!
//! `GORUMS_SOAK=1 cargo test --release -p gorums-core --test hostile -- --ignored --test-threads=1 --nocapture`
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod calling;
#[path = "../common/mod.rs"]
mod common;
mod connections;
mod http2;
mod memory;
mod messages;
mod node;
mod peer;
mod raw;
mod scene;
mod stopwatch;
mod streams;

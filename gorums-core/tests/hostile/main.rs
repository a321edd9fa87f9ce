//! Tests malicious peers against both a server and a client. Each peer must be rejected or ignored, without
//! disturbing other peers or leaking resources (G9, G2, G4).
//!
//! Each attack runs twice while healthy clients use the same server (see [`fixture`]). The second run is four
//! times as large, unless the attack holds all of its resources open at the same time.
//!
//! To run the long versions and print their measurements:
//!
//! `GORUMS_SOAK=1 cargo test --release -p gorums-core --test hostile -- --ignored --test-threads=1
//! --nocapture`
#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[path = "../common/mod.rs"]
mod common;
mod connections;
mod fixture;
mod http2;
mod malicious_node;
mod memory;
mod messages;
mod node;
mod peer;
mod raw;
mod stopwatch;
mod streams;

//! Soak tests, which check each guarantee under prolonged exposure to the fault that is most likely to break
//! it.
//!
//! Each test has a short and a long version. To run the long versions and print their measurements:
//!
//! `GORUMS_SOAK=1 cargo test --release -p gorums-core --test soak -- --ignored --test-threads=1 --nocapture`
#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::cast_precision_loss)]

mod at_most_once;
mod black_hole;
#[path = "../common/mod.rs"]
mod common;
mod contention;
mod dead_host;
mod flood;
mod healthy;
mod lagging;
mod many_clients;
mod namespaces;
mod no_deadline;
mod reconnect_storm;
mod small_frames;
mod stop_reading;
mod tools;

//! Tests that run load for a fixed time: `cargo test -p storage -- --ignored sustained::`.

mod absence;
#[cfg(target_os = "linux")]
mod partitions;

//! Tests that apply load for a fixed time. Run them with `cargo test -p storage -- --ignored sustained::`.

#[cfg(target_os = "linux")]
mod partitions;
mod timed {
    mod absence;
}

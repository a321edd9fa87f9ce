//! End-to-end tests of the `raft` program and its output, with nodes running as processes.
#![cfg(unix)]
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod addresses;
mod cluster;
mod commands;
mod disasters;
mod local;
mod losses;
mod operations;
mod tls;
mod troubles;

test_support::raise_open_file_limit_at_startup!();

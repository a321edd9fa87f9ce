//! End-to-end tests of the `raft` program and its output, with nodes running as processes.
#![cfg(unix)]
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod addresses;
mod cluster;
mod commands;
mod diagnostics;
mod disasters;
mod disk_failures;
mod founding;
mod local;
mod operations;
mod tls;

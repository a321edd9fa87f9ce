//! The program: nodes as processes, and what it says.
#![cfg(unix)]
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

mod common;

#[path = "processes/addresses.rs"]
mod addresses;
#[path = "processes/cluster.rs"]
mod cluster;
#[path = "processes/commands.rs"]
mod commands;
#[path = "processes/disasters.rs"]
mod disasters;
#[path = "processes/local.rs"]
mod local;
#[path = "processes/losses.rs"]
mod losses;
#[path = "processes/operations.rs"]
mod operations;
#[path = "processes/tls.rs"]
mod tls;
#[path = "processes/troubles.rs"]
mod troubles;

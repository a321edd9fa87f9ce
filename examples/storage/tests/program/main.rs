//! Tests for the `storage` program and its library.
#![cfg(unix)]
#![allow(unreachable_pub, clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;

mod backups;
mod clocks;
mod copies;
mod demo;
mod disks;
mod first_starts;
mod generated;
mod grpc;
mod interceptors;
mod interruptions;
mod kills;
mod large;
mod lost_disks;
mod mistakes;
mod operation;
mod operations;
mod power;
mod processes;
mod prompt;
mod quorums;
mod recovery;
mod releases;
mod repairs;
mod rescues;
mod restored;
mod script;
mod simulation;
mod spellings;
mod sustained;
mod syncs;
mod tls;
mod troubles;
mod world;

test_support::raise_open_file_limit_at_startup!();

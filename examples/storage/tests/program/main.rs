//! Tests for the `storage` program and its library.
#![cfg(unix)]
#![allow(unreachable_pub, clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;

mod backups;
mod clocks;
mod copies;
mod demo;
mod diagnostics;
mod disks;
mod first_starts;
mod generated;
mod grpc;
mod interceptors;
mod interruptions;
mod kills;
mod large;
mod lost_disks;
mod offline_backups;
mod operation;
mod operations;
mod operator_errors;
mod power;
mod processes;
mod prompt;
mod quorums;
mod recovery;
mod releases;
mod repairs;
mod restored;
mod script;
mod simulation;
mod spellings;
mod sustained;
mod syncs;
mod tls;
mod world;

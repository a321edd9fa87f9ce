//! Tests the guarantees for callers and operators, with all nodes in one process.
#![allow(clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;

mod application;
mod callers;
mod catching_up;
mod disks;
mod diverged;
mod founding;
mod handover;
mod identity;
mod inspection;
mod joint;
mod leadership;
mod leases;
mod membership;
mod order_keys;
mod power;
mod readiness;
mod recovery;
mod releases;
mod restored;
mod silent_peer;
mod store;
mod too_old;
mod wiped;

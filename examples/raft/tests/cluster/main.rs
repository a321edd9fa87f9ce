//! Nodes of one process: what callers and operators can rely on.
#![allow(clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;

mod application;
mod callers;
mod catching_up;
mod disks;
mod diverged;
mod handover;
mod identity;
mod inspection;
mod joint;
mod lanes;
mod leadership;
mod leases;
mod membership;
mod power;
mod readiness;
mod recovery;
mod releases;
mod restored;
mod silent_peer;
mod store;
mod wiped;

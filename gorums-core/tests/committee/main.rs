//! Pinned keys, proofs of identity, committees that change, and the containment of a bad peer.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

extern crate gorums_core as gorums;

mod bans;
mod changes;
mod formats;
#[path = "../common/kit.rs"]
mod kit;
mod limits;
mod metrics;
mod openssl;
mod pem;
mod pinned;
mod proofs;
mod rates;
mod resumption;
#[path = "../common/seeds.rs"]
mod seeds;
mod service;
mod world;

use kit::{MIB, MS, SECOND};

#[track_caller]
fn assert_says(error: impl std::fmt::Display, text: &str) {
    let said = format!("{error:#}");
    assert!(said.contains(text), "{said:?} lacks {text:?}");
}

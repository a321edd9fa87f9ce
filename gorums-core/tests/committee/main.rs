//! Tests for pinned keys, identity verification, committee changes, and containing a misbehaving peer.
#![allow(missing_docs, unreachable_pub, clippy::unwrap_used)]

extern crate gorums_core as gorums;

mod bans;
mod changes;
mod formats;
mod limits;
mod metrics;
mod needs_unix_tools {
    mod openssl;
}
mod pem;
mod pinned;
mod proofs;
#[cfg(feature = "tls-aws-lc")]
mod providers;
mod rates;
mod resumption;
mod service;
mod world;

use test_support::{MIB, MS, SECOND};

#[track_caller]
fn assert_contains(error: impl std::fmt::Display, text: &str) {
    let message = format!("{error:#}");
    assert!(message.contains(text), "{message:?} does not contain {text:?}");
}

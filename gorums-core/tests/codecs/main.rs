//! Codecs: the user's own in every kind of call, and those that gorums offers.
#![allow(clippy::unwrap_used)]

extern crate gorums_core as gorums;

mod calls;
mod serde_types;
#[cfg(feature = "zstd")]
mod zstd;

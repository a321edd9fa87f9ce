//! Codecs: the user's own in every kind of call, and those that gorums offers.
#![allow(clippy::unwrap_used)]

extern crate gorums_core as gorums;

mod arguments;
mod calls;
mod forwarding;
mod peer_text;
mod round_trip;
mod serde_types;
mod tonic_calls;
#[cfg(feature = "zstd")]
mod zstd;

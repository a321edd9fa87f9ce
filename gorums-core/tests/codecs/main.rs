//! Tests for the built-in codecs, and for user-defined codecs in every kind of call.
#![allow(clippy::unwrap_used)]

extern crate gorums_core as gorums;

mod arguments;
mod calls;
mod forwarding;
mod peer_text;
mod prost_nesting;
mod round_trip;
mod serde_types;
mod skipped_variants;
mod tonic_calls;
#[cfg(feature = "zstd")]
mod zstd;

//! Tests adapted from the Go Gorums channel, router and stream tests, using only the public API.
//!
//! The original stream and delivery tests reach into the channel and run one fixed interleaving. These tests
//! hit the same interleavings at random, over many runs. Unit tests next to the implementation cover them
//! deterministically.

mod contention;
mod delivery;
mod streams;

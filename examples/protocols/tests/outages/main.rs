//! Runs each protocol and recipe through the outages in the [`harness`].
#![allow(missing_docs, clippy::unwrap_used, reason = "a test")]

mod harness;
mod lasting;
mod repair;

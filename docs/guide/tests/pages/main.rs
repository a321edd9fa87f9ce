//! Tests for pages that need more than a doctest. The files in this directory that are not declared here are
//! included by the pages' doctests.
#![allow(missing_docs, clippy::unwrap_used, reason = "a test")]

pub mod failures;
pub mod first_day;
mod harness;
mod lints;
mod mutants;
mod nested_calls;
mod outages;
mod scatter;
pub mod wal;

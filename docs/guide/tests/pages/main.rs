//! Tests for pages that need more than a doctest. The files in this directory that are not declared here are
//! included by the pages' doctests.
#![allow(missing_docs, clippy::unwrap_used, reason = "a test")]

pub mod failures;
pub mod first_day;
pub mod first_reply;
#[allow(dead_code, unused_imports, reason = "the example protocols use the rest")]
#[path = "../../../../examples/protocols/tests/outages/harness/mod.rs"]
mod harness;
mod lints;
mod mutants;
mod nested_calls;
mod outages;
mod registers;
mod scatter;
#[allow(clippy::pedantic, unreachable_pub, reason = "examples for readers, kept short")]
mod testing;

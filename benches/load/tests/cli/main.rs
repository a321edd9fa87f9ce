//! End-to-end tests of the `gorums-bench` command line.
#![allow(clippy::unwrap_used, clippy::float_cmp)]

mod errors;
mod files;
mod program;
mod remote;
mod report;
mod runs;

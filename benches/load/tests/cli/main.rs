//! The program as its users run it.
#![allow(clippy::unwrap_used, clippy::float_cmp)]

mod errors;
mod files;
mod program;
mod remote;
mod report;
mod runs;

//! Tests of code generation from `.proto` files, both in `build.rs` and as a protoc plugin.
#![allow(clippy::unwrap_used)]

#[path = "../common/mod.rs"]
mod common;

mod adoption;
mod build_script;
mod builder;
mod call_types;
mod clashes;
mod errors;
mod golden;
mod parallel;
mod pipeline;
mod plugin;
mod protoc;
mod warnings;

//! Tests that use the generated stubs and mocks. They share one test binary, because each additional binary
//! takes seconds to link.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, reason = "only tests use this")]

mod forms;
mod macros;
mod mocks;
mod services;
mod tail;
mod unedited;
mod uploads;

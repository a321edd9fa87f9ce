//! Generated stubs and mocks, in use. They share one test program, because each further one takes seconds to link.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, reason = "only tests use this")]

mod forms;
mod macros;
mod mocks;
mod services;
mod tail;
mod unedited;
mod uploads;

//! General-purpose helpers for tasks, timers, locks, maps and text. They do not depend on any other module in
//! this crate.

#[macro_use]
pub(crate) mod debug;

pub(crate) mod alarm;
pub(crate) mod cooperation;
pub(crate) mod entropy;
pub(crate) mod log_limit;
pub(crate) mod one_line;
pub(crate) mod ordered;
pub(crate) mod outlined;
pub(crate) mod parts;
pub(crate) mod sync;
pub(crate) mod task;

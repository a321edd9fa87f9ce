//! Handler inputs and outputs, and the layers that wrap handlers.

mod abandon;
pub(crate) mod active;
mod any_method;
pub(crate) mod context;
pub(crate) mod flow;
mod intercepted;
pub(crate) mod interceptor;
pub(crate) mod limit;
#[cfg(feature = "metrics-0-25")]
pub(crate) mod measure;
pub(crate) mod members_only;
pub(crate) mod memory;
mod methods;
mod parallel;
pub(crate) mod replier;
mod room;
pub(crate) mod services;
mod start;
mod stream_end;
mod stream_state;
pub(crate) mod trace;
pub(crate) mod updates;

pub use self::methods::{Methods, Service};
pub(crate) use self::start::{Handler, Start};

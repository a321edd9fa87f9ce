//! What all layers share for observability: the outcomes of calls, metrics, and the context of traces.
//!
//! Unused observability costs nothing: a call checks once whether it is observed, and carries no data for it if
//! it is not.

#[cfg(feature = "_metrics")]
pub(crate) mod metrics;
mod outcome;
mod propagator;

pub(crate) use self::outcome::{CallOutcome, type_label};
pub use self::propagator::Propagator;

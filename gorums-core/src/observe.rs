//! Observability support shared by all layers: call outcomes, metrics, and trace context propagation.
//!
//! Observability costs nothing when it is unused: each call checks once whether it is observed, and carries
//! no extra data otherwise.

#[cfg(feature = "metrics-0-25")]
pub(crate) mod metrics;
mod outcome;
mod propagator;

pub(crate) use self::outcome::{CallOutcome, type_label};
pub use self::propagator::Propagator;

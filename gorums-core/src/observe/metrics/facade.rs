//! Records metrics through every enabled version of the `metrics` crate.
//!
//! Each version has its own recorder. Cargo features are additive, so two versions can be enabled at the same
//! time, and only the application knows which of them has a recorder installed.

use std::sync::Arc;
use std::time::Duration;

/// A label value that every supported version of the `metrics` crate accepts without copying.
pub(crate) type SharedString = Arc<str>;

/// Runs a block once per enabled version, with `$metrics` bound to that version's crate.
macro_rules! for_each_version {
    ($metrics:ident => $block:block) => {
        #[cfg(feature = "metrics")]
        {
            use ::metrics_0_24 as $metrics;
            $block
        }
        #[cfg(feature = "metrics-0-25")]
        {
            use ::metrics as $metrics;
            $block
        }
    };
}

/// Builds a `$handle` by calling each version's `$register` macro. This must itself be a macro, so that
/// recorders see the caller's module as the target.
macro_rules! register {
    ($handle:ident, $register:ident, $($arguments:tt)*) => {
        $crate::observe::metrics::facade::$handle {
            #[cfg(feature = "metrics")]
            v0_24: ::metrics_0_24::$register!($($arguments)*),
            #[cfg(feature = "metrics-0-25")]
            v0_25: ::metrics::$register!($($arguments)*),
        }
    };
}

/// Registers a [`Counter`]. Takes the same arguments as `metrics::counter!`.
macro_rules! counter {
    ($($arguments:tt)*) => { $crate::observe::metrics::facade::register!(Counter, counter, $($arguments)*) };
}

/// Registers a [`Histogram`]. Takes the same arguments as `metrics::histogram!`.
macro_rules! histogram {
    ($($arguments:tt)*) => { $crate::observe::metrics::facade::register!(Histogram, histogram, $($arguments)*) };
}

pub(crate) use {counter, for_each_version, histogram, register};

#[derive(Debug)]
pub(crate) struct Counter {
    #[cfg(feature = "metrics")]
    pub(crate) v0_24: metrics_0_24::Counter,
    #[cfg(feature = "metrics-0-25")]
    pub(crate) v0_25: metrics::Counter,
}

impl Counter {
    #[inline]
    pub(crate) fn increment(&self, count: u64) {
        #[cfg(feature = "metrics")]
        self.v0_24.increment(count);
        #[cfg(feature = "metrics-0-25")]
        self.v0_25.increment(count);
    }
}

#[derive(Debug)]
pub(crate) struct Histogram {
    #[cfg(feature = "metrics")]
    pub(crate) v0_24: metrics_0_24::Histogram,
    #[cfg(feature = "metrics-0-25")]
    pub(crate) v0_25: metrics::Histogram,
}

impl Histogram {
    #[inline]
    pub(crate) fn record(&self, duration: Duration) {
        #[cfg(feature = "metrics")]
        self.v0_24.record(duration);
        #[cfg(feature = "metrics-0-25")]
        self.v0_25.record(duration);
    }
}

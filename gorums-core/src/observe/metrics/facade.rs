//! Records through each version of the crate `metrics` whose feature is on.
//!
//! Each version has its own recorder. Features add up over all users of gorums in a program, so two versions can be on, and
//! only the program knows for which of them it has installed a recorder.

use std::sync::Arc;
use std::time::Duration;

/// The value of a label. Each version takes it without a copy.
pub(crate) type SharedString = Arc<str>;

/// Runs a block once for each version, with `$metrics` as the name of that crate.
macro_rules! for_each_version {
    ($metrics:ident => $block:block) => {
        #[cfg(feature = "metrics")]
        {
            use ::metrics as $metrics;
            $block
        }
        #[cfg(feature = "metrics-0-25")]
        {
            use ::metrics_0_25 as $metrics;
            $block
        }
    };
}

/// Makes a `$handle` with the macro `$register` of each version. It has to be a macro, too, so that recorders see the module
/// of its caller as the target.
macro_rules! register {
    ($handle:ident, $register:ident, $($arguments:tt)*) => {
        $crate::observe::metrics::facade::$handle {
            #[cfg(feature = "metrics")]
            v0_24: ::metrics::$register!($($arguments)*),
            #[cfg(feature = "metrics-0-25")]
            v0_25: ::metrics_0_25::$register!($($arguments)*),
        }
    };
}

/// Registers a [`Counter`], with the arguments of `metrics::counter!`.
macro_rules! counter {
    ($($arguments:tt)*) => { $crate::observe::metrics::facade::register!(Counter, counter, $($arguments)*) };
}

/// Registers a [`Histogram`], with the arguments of `metrics::histogram!`.
macro_rules! histogram {
    ($($arguments:tt)*) => { $crate::observe::metrics::facade::register!(Histogram, histogram, $($arguments)*) };
}

pub(crate) use {counter, for_each_version, histogram, register};

#[derive(Debug)]
pub(crate) struct Counter {
    #[cfg(feature = "metrics")]
    pub(crate) v0_24: metrics::Counter,
    #[cfg(feature = "metrics-0-25")]
    pub(crate) v0_25: metrics_0_25::Counter,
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
    pub(crate) v0_24: metrics::Histogram,
    #[cfg(feature = "metrics-0-25")]
    pub(crate) v0_25: metrics_0_25::Histogram,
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

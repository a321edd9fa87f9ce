//! Gauges that are reset to 0 when the object they measure is dropped.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, LazyLock, Weak};

use crate::util::sync::Mutex;

pub(crate) type Labels = Vec<(&'static str, Arc<str>)>;

/// All gauges that are published in this process.
static PUBLISHED: LazyLock<Mutex<HashMap<Labels, Weak<Gauges>>>> = LazyLock::new(Mutex::default);

/// A set of gauges with the same labels. All publishers in this process that use these labels share the set,
/// such as a node and its replacement. When the last publisher is dropped, the gauges are reset to 0.
pub(crate) struct Gauges {
    labels: Labels,
    /// The names of the gauges that have been set.
    names: Mutex<BTreeSet<&'static str>>,
}

impl Gauges {
    pub(crate) fn of(labels: Labels) -> Arc<Self> {
        let mut published = PUBLISHED.lock();
        if let Some(found) = published.get(&labels).and_then(Weak::upgrade) {
            return found;
        }

        let gauges = Arc::new(Self { labels: labels.clone(), names: Mutex::default() });
        published.insert(labels, Arc::downgrade(&gauges));
        gauges
    }

    pub(crate) fn labels(&self) -> &Labels {
        &self.labels
    }

    pub(crate) fn set(&self, name: &'static str, value: f64) {
        self.names.lock().insert(name);
        self.record(name, value);
    }

    fn record(&self, name: &'static str, value: f64) {
        metrics::gauge!(name, &self.labels).set(value);
    }
}

impl Drop for Gauges {
    /// Holds the lock while resetting the gauges, so that the reset cannot overwrite values from a new
    /// publisher with the same labels.
    fn drop(&mut self) {
        let this = std::ptr::from_ref::<Self>(self);
        let mut published = PUBLISHED.lock();
        if published.get(&self.labels).is_some_and(|newest| newest.as_ptr() == this) {
            published.remove(&self.labels);
            for name in std::mem::take(&mut *self.names.lock()) {
                self.record(name, 0.0);
            }
        }
    }
}

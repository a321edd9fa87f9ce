//! Seeded randomness, so that simulations are reproducible.

use std::sync::{Mutex, MutexGuard, PoisonError};

use rand::SeedableRng;
use rand::rngs::SmallRng;

/// A random number generator that can be shared between tasks.
#[derive(Debug)]
pub(crate) struct SharedRng(Mutex<SmallRng>);

impl SharedRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(SmallRng::seed_from_u64(seed)))
    }

    pub(crate) fn rng(&self) -> MutexGuard<'_, SmallRng> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

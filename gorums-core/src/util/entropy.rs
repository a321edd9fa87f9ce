//! Randomness that no seed controls.

use std::hash::{BuildHasher, RandomState};

/// Returns a new generator. Unlike `Rng::new`, it is independent of the clock and of `fastrand::seed`.
pub(crate) fn rng() -> fastrand::Rng {
    // Each `RandomState` has a different key, seeded by the operating system.
    fastrand::Rng::with_seed(RandomState::new().hash_one(()))
}

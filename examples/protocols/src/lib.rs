//! Complete protocols of one file each: the ABD register, single-decree Paxos, Bracha's reliable broadcast,
//! two-phase commit, a lock with fencing tokens, and an erasure-coded store.

pub mod abd;
pub mod bracha;
pub mod commit;
pub mod erasure;
pub mod lock;
pub mod paxos;
pub mod repair;
pub mod wal;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a handler's state, ignoring poisoning. The state changes only by whole assignments, so a panic
/// cannot leave it half updated.
fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Protocols and recipes of one file each, for you to read and copy. Each module's docs explain its design,
//! its assumptions and its limitations.

pub mod abd;
pub mod axum_host;
pub mod batch;
pub mod bracha;
pub mod broadcast;
pub mod certificate;
pub mod commit;
pub mod erasure;
pub mod joint;
pub mod leader;
pub mod lock;
pub mod log;
pub mod paxos;
pub mod repair;
pub mod snapshot;
pub mod tonic_clients;
pub mod tree;
pub mod wal;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a handler's state, ignoring poisoning. The state changes only by whole assignments, so a panic
/// cannot leave it half updated.
fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Fault injection for tests that run nodes as processes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use gorums::{ServerContext, Status};

use crate::clock::SystemClock;
use crate::mark::Mark;
use crate::proto::{Faults, FaultsReply, FaultsRequest};
use crate::store::{MarkStore, Trouble};

/// A store that fails its next `failures` operations.
#[derive(Debug)]
pub(crate) struct FaultyStore<S> {
    pub(crate) store: S,
    pub(crate) failures: Arc<AtomicU32>,
}

impl<S> FaultyStore<S> {
    fn inject_failure(&self) -> Result<(), Trouble> {
        match self.failures.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)) {
            Ok(_) => Err(Trouble::Transient("injected failure".into())),
            Err(_) => Ok(()),
        }
    }
}

impl<S: MarkStore> MarkStore for FaultyStore<S> {
    async fn load(&self) -> Result<Option<Mark>, Trouble> {
        self.inject_failure()?;
        self.store.load().await
    }

    async fn persist(&self, mark: Mark) -> Result<(), Trouble> {
        self.inject_failure()?;
        self.store.persist(mark).await
    }
}

/// The service through which tests inject store failures and clock jumps.
#[derive(Debug)]
pub(crate) struct FaultsService {
    pub(crate) failures: Arc<AtomicU32>,
    pub(crate) clock: Arc<SystemClock>,
}

impl Faults for FaultsService {
    async fn order(&self, _: &ServerContext, request: FaultsRequest) -> Result<FaultsReply, Status> {
        self.failures.store(request.failures, Relaxed);
        self.clock.shift(request.clock_shift_ms);
        Ok(FaultsReply {})
    }
}

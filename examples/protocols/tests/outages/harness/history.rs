//! Checks that a register never returns stale values. Unlike a full linearizability check, this stays cheap
//! with many concurrent callers.

use std::cell::RefCell;
use std::collections::BTreeMap;

use tokio::time::Instant;

/// The writes to a register, keyed by value. Each value is written only once.
#[derive(Default)]
pub(crate) struct History(RefCell<BTreeMap<u64, Write>>);

#[derive(Clone, Copy)]
struct Write {
    started: Instant,
    /// The time at which the write succeeded or a read first returned its value.
    confirmed: Option<Instant>,
}

impl History {
    pub(crate) async fn write<T, E>(
        &self,
        value: u64,
        write: impl Future<Output = Result<T, E>>,
    ) -> Result<(), E> {
        self.0.borrow_mut().insert(value, Write { started: Instant::now(), confirmed: None });
        write.await?;
        self.confirm(value);
        Ok(())
    }

    /// Panics if the read returns a value that was overwritten before the read began.
    pub(crate) async fn read<E>(&self, read: impl Future<Output = Result<u64, E>>) -> Result<(), E> {
        let started = Instant::now();
        let value = read.await?;
        let confirmed = self.confirm(value);

        for (newer, write) in self.0.borrow().iter() {
            let has_overwritten = confirmed < write.started && write.confirmed.is_some_and(|at| at < started);
            assert!(!has_overwritten, "a read returned {value} after {newer} was written");
        }
        Ok(())
    }

    fn confirm(&self, value: u64) -> Instant {
        let mut writes = self.0.borrow_mut();
        let write = writes.get_mut(&value).expect("a read returned a value that was never written");
        *write.confirmed.get_or_insert_with(Instant::now)
    }
}

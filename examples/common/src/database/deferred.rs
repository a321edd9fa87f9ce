//! A storage backend that buffers changes in memory until they are released.
//!
//! redb writes to a file when it opens it, and must repair a killed process's file before reading it.
//! Deferring these writes lets a program inspect the data, and reject it without modifying it.

use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

use crate::monitor::Activity;

/// A backend that defers its changes. Clones share the same disk and buffer.
#[derive(Clone, Debug)]
pub(crate) struct Deferred {
    disk: Arc<dyn StorageBackend>,
    /// The buffered changes, oldest first, or `None` once `release` has written them to the disk.
    changes: Arc<Mutex<Option<Vec<Change>>>>,
    pub(crate) activity: Arc<Activity>,
}

#[derive(Debug)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
}

impl Deferred {
    pub(crate) fn new(disk: impl StorageBackend) -> Self {
        Self {
            disk: Arc::new(disk),
            changes: Arc::new(Mutex::new(Some(Vec::new()))),
            activity: Arc::default(),
        }
    }

    /// Applies the buffered changes in order, including syncs, so that a crash leaves a state that redb
    /// expects. If this succeeds, later changes go straight to the disk.
    pub(crate) fn release(&self) -> io::Result<()> {
        let mut changes = self.changes();
        let mut rest = changes.as_deref().unwrap_or_default();
        while let Some((change, later)) = rest.split_first() {
            match change {
                Change::Write(offset, data) => self.disk.write(*offset, data)?,
                Change::SetLen(len) => {
                    self.save_header_of_new_file(later)?;
                    self.disk.set_len(*len)?;
                }
                Change::Sync => self.disk.sync_data()?,
            }
            rest = later;
        }

        *changes = None;
        Ok(())
    }

    /// Writes a new file's header before the file is extended. redb does it the other way round, so a power
    /// failure could leave only zeros, which look like destroyed data.
    fn save_header_of_new_file(&self, later: &[Change]) -> io::Result<()> {
        match later.first() {
            Some(Change::Write(0, header)) if self.disk.len()? == 0 => {
                // An in-memory backend rejects writes beyond its end.
                self.disk.set_len(header.len() as u64)?;
                self.disk.write(0, header)?;
                Ok(self.disk.sync_data()?)
            }
            _ => Ok(()),
        }
    }

    fn changes(&self) -> MutexGuard<'_, Option<Vec<Change>>> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Buffers a change. Returns false instead if `release` has already ended the buffering.
    fn defer(&self, change: impl FnOnce() -> Change) -> bool {
        let mut changes = self.changes();
        let Some(changes) = changes.as_mut() else { return false };
        changes.push(change());
        true
    }

    /// Reads from the disk as if the buffered `changes` had been applied.
    fn read_through(&self, changes: &[Change], offset: u64, out: &mut [u8]) -> io::Result<()> {
        let stored = self.disk.len()?;
        let end = offset.saturating_add(out.len() as u64);
        if end > len_after(changes, stored) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        // Maps a position on the disk to an index into `out`, clamped to its bounds.
        let index = |position: u64| (position.clamp(offset, end) - offset) as usize;
        out[index(stored)..].fill(0);
        if offset < stored {
            self.disk.read(offset, &mut out[..index(stored)])?;
        }

        for change in changes {
            match change {
                Change::Write(start, data) => {
                    let part = &mut out[index(*start)..index(start + data.len() as u64)];
                    if !part.is_empty() {
                        let skipped = offset.saturating_sub(*start) as usize;
                        part.copy_from_slice(&data[skipped..][..part.len()]);
                    }
                }
                Change::SetLen(len) => out[index(*len)..].fill(0),
                Change::Sync => {}
            }
        }
        Ok(())
    }
}

/// Returns the length that a file of `stored` bytes would have after `changes`.
fn len_after(changes: &[Change], stored: u64) -> u64 {
    changes.iter().fold(stored, |len, change| match change {
        Change::Write(offset, data) => len.max(offset + data.len() as u64),
        Change::SetLen(len) => *len,
        Change::Sync => len,
    })
}

impl StorageBackend for Deferred {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if let Some(changes) = &*self.changes() {
            return Ok(self.read_through(changes, offset, out)?);
        }
        self.disk.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.defer(|| Change::Write(offset, data.to_vec())) {
            Ok(())
        } else {
            self.activity.during(|| self.disk.write(offset, data))
        }
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if self.defer(|| Change::SetLen(len)) {
            Ok(())
        } else {
            self.activity.during(|| self.disk.set_len(len))
        }
    }

    fn len(&self) -> Result<u64, BackendError> {
        Ok(len_after(self.changes().as_deref().unwrap_or_default(), self.disk.len()?))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.defer(|| Change::Sync) { Ok(()) } else { self.activity.during_sync(|| self.disk.sync_data()) }
    }

    fn close(&self) -> Result<(), BackendError> {
        self.disk.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.disk.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.disk.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.disk.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.disk.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.disk.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.disk.query_lock_range(start, end)
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::testing::Disk;

    #[test]
    fn reads_reflect_deferred_writes() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let [model, disk] = [(); 2].map(|()| Disk::with_bytes(vec![255; 32]));
            let deferred = Deferred::new(disk.backend());

            for step in 1..10 {
                let len: usize = rng.random_range(1..64);
                let [written, read] = [(); 2].map(|()| {
                    let start = rng.random_range(0..len);
                    start..rng.random_range(start..=len)
                });

                let backends: [&dyn StorageBackend; 2] = [&model.backend(), &deferred];
                for backend in backends {
                    backend.set_len(len as u64).unwrap();
                    let data: Vec<u8> = (step..).take(written.len()).collect();
                    backend.write(written.start as u64, &data).unwrap();
                }

                let mut out = vec![254; read.len()];
                deferred.read(read.start as u64, &mut out).unwrap();
                let expected: &[u8] = &model.bytes()[read];
                assert_eq!(out, expected, "seed {seed}");
            }

            assert_eq!(disk.bytes(), [255; 32]);
            deferred.release().unwrap();
            assert_eq!(disk.bytes(), model.bytes(), "seed {seed}");
        }
    }
}

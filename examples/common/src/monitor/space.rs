//! Measures a directory's disk usage, and caches it for callers that must not block.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::monitor::Usage;

/// The disk usage of one directory. Until the first [`refresh`](Self::refresh), each query asks the file system.
#[derive(Debug)]
pub(super) struct Space {
    directory: PathBuf,
    cached: Mutex<Option<Sample>>,
}

/// Amounts in bytes, or `None` if the system does not report them.
#[derive(Clone, Copy, Debug)]
struct Sample {
    size: Option<u64>,
    free: Option<u64>,
}

impl Space {
    pub(super) fn of(directory: PathBuf) -> Self {
        Self { directory, cached: Mutex::default() }
    }

    pub(super) fn free(&self) -> Option<u64> {
        let cached = *self.cached();
        cached.map_or_else(|| free_space(&self.directory), |sample| sample.free)
    }

    pub(super) fn usage(&self) -> Option<Usage> {
        let cached = *self.cached();
        let Sample { size, free } = cached.unwrap_or_else(|| self.measure());
        Some(Usage { size: size?, free: free? })
    }

    /// Measures the usage and caches it. This blocks while the file system hangs.
    pub(super) fn refresh(&self) {
        let sample = self.measure();
        *self.cached() = Some(sample);
    }

    /// Like [`refresh`](Self::refresh), but only updates the free space, and only if it is cached.
    pub(super) fn refresh_free(&self) {
        let free = free_space(&self.directory);
        if let Some(sample) = &mut *self.cached() {
            sample.free = free;
        }
    }

    fn measure(&self) -> Sample {
        let size = self.directory.read_dir().ok().map(|entries| {
            let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
            files.map(|file| allocated(&file)).sum()
        });
        Sample { size, free: free_space(&self.directory) }
    }

    fn cached(&self) -> MutexGuard<'_, Option<Sample>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(unix)]
fn free_space(directory: &Path) -> Option<u64> {
    // Some file systems do not report block counts.
    let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}

#[cfg(not(unix))]
fn free_space(_: &Path) -> Option<u64> {
    None
}

/// Returns the space allocated to a file. Database files are sparse, so their length overstates it.
fn allocated(file: &std::fs::Metadata) -> u64 {
    #[cfg(unix)]
    return std::os::unix::fs::MetadataExt::blocks(file) * 512;
    #[cfg(not(unix))]
    file.len()
}

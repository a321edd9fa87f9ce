//! Watches the disk of a node: whether it hangs or is slow, whether it has room, and whether the files are still there.

mod location;
mod syncs;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use self::location::Location;
use self::syncs::Syncs;
use crate::directory::resolve;

/// The size of the page cache of a database.
pub(crate) const CACHE_BYTES: usize = 64 << 20;
/// The free space that new values leave for deletions, votes and the next start, in bytes.
pub const RESERVE: u64 = 16 << 20;
/// A value takes up to twice its length, because pages come in powers of two.
const OVERHEAD: u64 = 2;
/// How often the files are looked at within the time that they may take.
const CHECKS: u32 = 10;

/// The state of a node's disk. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    directory: Option<PathBuf>,
    /// Replaces what the directory says, in tests.
    pretended: Mutex<Option<Usage>>,
    files: Mutex<Vec<Arc<Activity>>>,
    /// For how long the disk has hung, when that was noticed.
    hung: watch::Sender<Option<Duration>>,
    /// A file that is no longer at its path.
    missing: watch::Sender<Option<PathBuf>>,
    syncs: Arc<Syncs>,
    /// The space for values that were admitted and are not written yet.
    reserved: AtomicU64,
    was_full: AtomicBool,
}

/// The space of a directory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// What its files take.
    pub size: u64,
    /// What is left on their file system.
    pub free: u64,
}

/// The disk has no room for new values.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the disk is full: {} MiB are free, and {} MiB are kept for deletions. Enlarge it, or delete keys and then restart the \
     nodes one at a time, which gives their space back",
    .free >> 20,
    RESERVE >> 20
)]
pub struct Full {
    free: u64,
}

impl Monitor {
    /// Watches the space of a directory. The default monitor has none, and is never full.
    pub fn of(directory: &Path) -> Self {
        Self(Arc::new(Shared { directory: Some(resolve(directory)), ..Shared::default() }))
    }

    /// Checks the [monitored](crate::format::Unchecked::monitored) files until it is dropped. The disk counts as hung while a
    /// write or sync takes longer than `limit`.
    pub async fn run(self, limit: Duration) {
        let files = self.files();
        let mut stuck = vec![(0, 0); files.len()];
        loop {
            sleep(limit / CHECKS).await;
            self.look_for(&files);
            for (file, (ended, checks)) in files.iter().zip(&mut stuck) {
                let now = file.ended.load(Relaxed);
                *checks = if now == *ended && file.begun.load(Relaxed) > now { *checks + 1 } else { 0 };
                *ended = now;
            }
            let is_hung = stuck.iter().any(|(_, checks)| *checks >= CHECKS);
            if is_hung != self.0.hung.borrow().is_some() {
                self.0.hung.send_replace(is_hung.then_some(limit));
                match self.check_responsive() {
                    Ok(()) => tracing::info!("the disk answers again"),
                    Err(reason) => tracing::error!("{reason}: repair it, or replace the node"),
                }
            }
        }
    }

    fn look_for(&self, files: &[Arc<Activity>]) {
        let missing = files.iter().find_map(|file| file.location.get()?.missing_path());
        if self.0.missing.send_replace(missing.map(Path::to_owned)).is_some() != missing.is_some() {
            match self.check_present() {
                Ok(()) => tracing::info!("the files are back in their directory"),
                Err(reason) => tracing::error!("{reason}"),
            }
        }
    }

    /// Fails with the reason while the disk hangs or a file is gone.
    pub fn check(&self) -> Result<(), String> {
        self.check_responsive().and_then(|()| self.check_present())
    }

    /// Fails with the reason while a file is gone. The node can still read it, but would not find it after a restart.
    pub fn check_present(&self) -> Result<(), String> {
        let Some(path) = &*self.0.missing.borrow() else { return Ok(()) };
        Err(format!(
            "{} was deleted, moved or replaced, so a restart would lose its data: keep the node running until you have \
             replaced it or saved the data",
            path.display()
        ))
    }

    /// Describes a slow sync that is running, or has ended within the last minute.
    pub fn slow_sync(&self) -> Option<String> {
        self.0.syncs.problem(std::time::Instant::now())
    }

    /// Describes each current problem of the disk.
    pub fn problems(&self) -> Vec<String> {
        let space = self.free().filter(|_| self.is_low()).map(|free| {
            if free <= RESERVE {
                return Full { free }.to_string();
            }
            format!(
                "the disk is nearly full: {} MiB are free, and new values have to leave {} MiB",
                free >> 20,
                RESERVE >> 20
            )
        });
        let speed = self.check_responsive().err().or_else(|| self.slow_sync());
        [self.check_present().err(), speed, space].into_iter().flatten().collect()
    }

    /// Fails with the reason while the disk hangs.
    pub fn check_responsive(&self) -> Result<(), String> {
        self.0.hung.borrow().map_or(Ok(()), |limit| Err(hang(limit)))
    }

    /// Waits until the disk hangs, and returns the reason.
    pub async fn hung(&self) -> String {
        let mut hung = self.0.hung.subscribe();
        hang(hung.wait_for(Option::is_some).await.ok().and_then(|limit| *limit).unwrap_or_default())
    }

    /// Reserves room for new values of this length until the result is dropped. With `is_urgent`, half of the [`RESERVE`] may
    /// be used: for values that a read or a deletion has to write first.
    pub fn admit(&self, bytes: usize, is_urgent: bool) -> Result<Reservation, Full> {
        self.admit_within(self.free(), bytes, is_urgent)
    }

    /// Like [`admit`](Self::admit), if `free` bytes are left: for values that also have to fit on the disks of other nodes.
    pub fn admit_within(
        &self,
        free: Option<u64>,
        bytes: usize,
        is_urgent: bool,
    ) -> Result<Reservation, Full> {
        let bytes = bytes as u64 * OVERHEAD;
        let needed = self.0.reserved.fetch_add(bytes, Relaxed) + bytes;
        let reservation = Reservation { monitor: self.clone(), bytes };
        let Some(free) = free.filter(|_| bytes > 0) else { return Ok(reservation) };
        if free >= needed + if is_urgent { RESERVE / 2 } else { RESERVE } {
            // Short values still fit when long ones do not. That is no news for the log.
            if free >= 2 * RESERVE && self.0.was_full.swap(false, Relaxed) {
                tracing::info!("the disk has room again");
            }
            return Ok(reservation);
        }
        if !self.0.was_full.swap(true, Relaxed) {
            tracing::warn!("refusing new values: {}", Full { free });
        }
        Err(Full { free })
    }

    /// Whether less than twice the [`RESERVE`] is free, so that values may soon be refused.
    pub fn is_low(&self) -> bool {
        self.free().is_some_and(|free| free < 2 * RESERVE)
    }

    /// Whether a database may commit without a sync. Such commits stay in its cache, where the free space does not show them,
    /// so the whole cache has to fit on the disk.
    pub fn has_room_for_cache(&self) -> bool {
        self.free().is_none_or(|free| free >= 2 * RESERVE + OVERHEAD * CACHE_BYTES as u64)
    }

    /// The free bytes on the file system, if there is a directory and the system tells.
    pub fn free(&self) -> Option<u64> {
        self.pretended().map(|usage| usage.free).or_else(|| free_space(self.0.directory.as_ref()?))
    }

    /// The space of the directory, if there is one and the system tells.
    pub fn usage(&self) -> Option<Usage> {
        self.pretended().or_else(|| {
            let files =
                self.0.directory.as_ref()?.read_dir().ok()?.filter_map(|file| file.ok()?.metadata().ok());
            Some(Usage { size: files.map(|file| allocated(&file)).sum(), free: self.free()? })
        })
    }

    /// The state as metrics whose names start with `prefix`, in the text format of `OpenMetrics`, without the end mark.
    pub fn metrics(&self, prefix: &str) -> String {
        let usage = self.usage();
        let mut registry = Registry::with_prefix(format!("{prefix}_disk"));
        for (name, help, value) in [
            ("hung", "1 while the disk does not answer", Some(self.check_responsive().is_err().into())),
            ("missing", "1 while a file of the node is gone", Some(self.check_present().is_err().into())),
            ("size_bytes", "What the files of the node take", usage.map(|usage| usage.size)),
            ("free_bytes", "What is free on their file system", usage.map(|usage| usage.free)),
        ] {
            if let Some(value) = value {
                registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
            }
        }
        registry.register("sync_seconds", "How long syncs took", self.0.syncs.seconds.clone());
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode_registry(&mut text, &registry);
        text
    }

    /// Reports this usage from now on.
    #[cfg(feature = "testing")]
    pub fn pretend(&self, usage: Usage) {
        *self.0.pretended.lock().unwrap_or_else(PoisonError::into_inner) = Some(usage);
    }

    /// Lets files in memory count as deleted from the next check on.
    #[cfg(feature = "testing")]
    pub fn pretend_deleted(&self) {
        for file in self.files() {
            file.set_path(Path::new("/deleted/file.redb"));
        }
    }

    /// The monitored files, in the order in which they were added.
    pub fn files(&self) -> Vec<Arc<Activity>> {
        self.0.files.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn add_file(&self, activity: Arc<Activity>) {
        activity.syncs.get_or_init(|| self.0.syncs.clone());
        self.0.files.lock().unwrap_or_else(PoisonError::into_inner).push(activity);
    }

    fn pretended(&self) -> Option<Usage> {
        *self.0.pretended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Room that is promised to a write.
#[derive(Debug)]
#[must_use = "the room is given back when this is dropped"]
pub struct Reservation {
    monitor: Monitor,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.monitor.0.reserved.fetch_sub(self.bytes, Relaxed);
    }
}

/// Counts the writes and syncs of one file.
#[derive(Debug)]
pub struct Activity {
    begun: AtomicU64,
    ended: AtomicU64,
    /// A test holds the only permit while it lets the file hang.
    gate: Semaphore,
    location: OnceLock<Location>,
    /// Those of the monitor, once the file has one.
    syncs: OnceLock<Arc<Syncs>>,
}

impl Default for Activity {
    fn default() -> Self {
        Self {
            begun: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            gate: Semaphore::new(1),
            location: OnceLock::new(),
            syncs: OnceLock::new(),
        }
    }
}

impl Activity {
    /// Waits while a test lets the file hang. Writers without a thread call this before they write, because they cannot block.
    pub async fn writable(&self) {
        if self.gate.available_permits() == 0 {
            drop(self.gate.acquire().await);
        }
    }

    /// Lets the file hang for this long, as if one sync took that time.
    #[cfg(feature = "testing")]
    pub async fn hang(&self, time: Duration) {
        let end = sleep(time);
        let _permit = self.gate.acquire().await;
        self.begun.fetch_add(1, Relaxed);
        end.await;
        self.ended.fetch_add(1, Relaxed);
    }

    pub(crate) fn set_path(&self, path: &Path) {
        self.location.get_or_init(|| Location::of(path));
    }

    pub(crate) fn during_sync<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.during(|| match self.syncs.get() {
            Some(syncs) => syncs.measure(sync),
            None => sync(),
        })
    }

    pub(crate) fn during<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.begun.fetch_add(1, Relaxed);
        let result = operation();
        self.ended.fetch_add(1, Relaxed);
        result
    }
}

fn hang(limit: Duration) -> String {
    format!("the disk hangs: a write has taken more than {limit:?}")
}

#[cfg(unix)]
fn free_space(directory: &Path) -> Option<u64> {
    // Some file systems do not count their blocks.
    let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0)?;
    Some(space.f_bavail.saturating_mul(space.f_frsize))
}

#[cfg(not(unix))]
fn free_space(_: &Path) -> Option<u64> {
    None
}

/// A database file has holes, so its length says too much.
fn allocated(file: &std::fs::Metadata) -> u64 {
    #[cfg(unix)]
    return std::os::unix::fs::MetadataExt::blocks(file) * 512;
    #[cfg(not(unix))]
    file.len()
}

#[cfg(test)]
mod tests;

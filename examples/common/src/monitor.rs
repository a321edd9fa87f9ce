//! Monitors a node's disk for hung or slow writes, low free space, and missing files.

mod location;
mod space;
mod syncs;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::location::Location;
use self::space::Space;
use self::syncs::Syncs;
use crate::directory::resolve;

/// The size of a database's page cache.
pub(crate) const CACHE_BYTES: usize = 64 << 20;
/// The free space, in bytes, that new values must leave for deletions, votes and the next start.
pub const RESERVE: u64 = 16 << 20;
/// A value can take up to twice its length on disk, because page sizes are powers of two.
const OVERHEAD: u64 = 2;
/// How many times the monitor checks the files during the time that one write is allowed to take.
const CHECKS: u32 = 10;
/// How often the directory is inspected. Between syncs, space that other processes use goes unnoticed for this
/// long, so it is short enough that they are unlikely to use up the [`RESERVE`].
const INSPECTION_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a node's disk. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The space in the monitor's directory, if it has one.
    space: Option<Arc<Space>>,
    /// Overrides the directory's real usage in tests.
    pretended: Mutex<Option<Usage>>,
    files: Mutex<Vec<Arc<Activity>>>,
    /// While the disk is hung, holds the reason.
    hung: watch::Sender<Option<String>>,
    /// The path of an open file that has been moved, deleted or replaced, if there is one.
    missing: watch::Sender<Option<PathBuf>>,
    syncs: Arc<Syncs>,
    /// The space reserved for values that have been admitted but not yet written.
    reserved: AtomicU64,
    was_full: AtomicBool,
}

/// A directory's disk usage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The space that the directory's files occupy.
    pub size: u64,
    /// The free space on the directory's file system.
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
    /// Creates a monitor for the space in `directory`. A default monitor has no directory, and is never full.
    pub fn of(directory: &Path) -> Self {
        let space = Arc::new(Space::of(resolve(directory)));
        Self(Arc::new(Shared { space: Some(space), ..Shared::default() }))
    }

    /// Checks the [monitored](crate::format::Unchecked::monitored) files until the future is dropped. The
    /// disk counts as hung while a write, a sync or an inspection of the directory has been running for longer
    /// than `limit`.
    ///
    /// Once this runs, the other methods use its measurements, and no longer block on the file system.
    pub async fn run(self, limit: Duration) {
        let inspections = Arc::default();
        join(self.inspect(&inspections), self.detect_hangs(&inspections, limit)).await;
    }

    /// Keeps measuring the directory and looking for the files, on Tokio's blocking threads.
    async fn inspect(&self, inspections: &Arc<Activity>) {
        let Some(space) = &self.0.space else { return };
        loop {
            let monitor = self.clone();
            let space = space.clone();
            let inspections = inspections.clone();
            let inspection = spawn_blocking(move || {
                inspections.during(|| {
                    space.refresh();
                    monitor.update_missing();
                });
            });

            // This fails only if the runtime is shutting down.
            let _ = inspection.await;
            sleep(INSPECTION_INTERVAL).await;
        }
    }

    async fn detect_hangs(&self, inspections: &Activity, limit: Duration) {
        let files = self.files();
        let mut file_progress = vec![Progress::default(); files.len()];
        let mut inspection_progress = Progress::default();

        loop {
            sleep(limit / CHECKS).await;
            // Without a directory, the files are in memory. Another thread would make simulations irreproducible.
            if self.0.space.is_none() {
                self.update_missing();
            }

            let mut stuck = inspection_progress.update(inspections).then_some("a file system call");
            for (file, progress) in files.iter().zip(&mut file_progress) {
                if progress.update(file) {
                    stuck = Some("a write");
                }
            }
            self.set_hung(stuck.map(|call| format!("the disk hangs: {call} has taken more than {limit:?}")));
        }
    }

    /// Records why the disk is hung, if it is, and logs when that changes.
    fn set_hung(&self, reason: Option<String>) {
        if reason == *self.0.hung.borrow() {
            return;
        }

        self.0.hung.send_replace(reason);
        match self.check_responsive() {
            Ok(()) => tracing::info!("the disk is responding again"),
            Err(reason) => tracing::error!("{reason}: repair the disk, or replace the node"),
        }
    }

    /// Records whether any of the files is missing, and logs when that changes.
    fn update_missing(&self) {
        let files = self.files();
        let missing = files.iter().find_map(|file| file.location.get()?.missing_path());
        let was_missing = self.0.missing.send_replace(missing.map(Path::to_owned)).is_some();
        if was_missing != missing.is_some() {
            match self.check_present() {
                Ok(()) => tracing::info!("the missing data files have reappeared"),
                Err(reason) => tracing::error!("{reason}"),
            }
        }
    }

    /// Returns an error with the reason while the disk is hung or a file is missing.
    pub fn check(&self) -> Result<(), String> {
        self.check_responsive().and_then(|()| self.check_present())
    }

    /// Returns an error with the reason while a file is missing. The node can still read the open file, but
    /// would not find it after a restart.
    pub fn check_present(&self) -> Result<(), String> {
        let Some(path) = &*self.0.missing.borrow() else { return Ok(()) };
        Err(format!(
            "{} was deleted, moved or replaced, so a restart would lose its data: keep the node running until you have \
             replaced it or saved the data",
            path.display()
        ))
    }

    /// Describes a slow sync that is still running or ended within the last minute.
    pub fn slow_sync(&self) -> Option<String> {
        self.0.syncs.problem(std::time::Instant::now())
    }

    /// Describes each of the disk's current problems. Scripts read these texts from `status --json`, so do
    /// not reword them.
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

    /// Returns an error with the reason while the disk is hung.
    pub fn check_responsive(&self) -> Result<(), String> {
        self.0.hung.borrow().clone().map_or(Ok(()), Err)
    }

    /// Waits until the disk hangs, and returns the reason.
    pub async fn hung(&self) -> String {
        let mut hung = self.0.hung.subscribe();
        let reason = hung.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Reserves space for `bytes` of new values until the reservation is dropped. Set `is_urgent` for values
    /// that a read or a deletion has to write first; they may use half of the [`RESERVE`].
    pub fn admit(&self, bytes: usize, is_urgent: bool) -> Result<Reservation, Full> {
        self.admit_within(self.free(), bytes, is_urgent)
    }

    /// Like [`admit`](Self::admit), but assumes that `free` bytes are available. Use this for values that
    /// must also fit on other nodes' disks.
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
        let keep_free = if is_urgent { RESERVE / 2 } else { RESERVE };
        if free >= needed + keep_free {
            // Small values can fit on a nearly full disk, so log the recovery only once there is ample space.
            if free >= 2 * RESERVE && self.0.was_full.swap(false, Relaxed) {
                tracing::info!("the disk has enough free space again");
            }
            return Ok(reservation);
        }

        if !self.0.was_full.swap(true, Relaxed) {
            tracing::warn!("rejecting new values: {}", Full { free });
        }
        Err(Full { free })
    }

    /// Returns whether less than twice the [`RESERVE`] is free, which means that values may soon be rejected.
    pub fn is_low(&self) -> bool {
        self.free().is_some_and(|free| free < 2 * RESERVE)
    }

    /// Returns whether a database may commit without syncing. Unsynced commits stay in the cache and are not
    /// reflected in the free space, so the whole cache has to fit on the disk.
    pub fn has_room_for_cache(&self) -> bool {
        self.free().is_none_or(|free| free >= 2 * RESERVE + OVERHEAD * CACHE_BYTES as u64)
    }

    /// Returns the free bytes on the file system, or `None` if there is no directory or the system does not
    /// report them.
    pub fn free(&self) -> Option<u64> {
        self.pretended().map(|usage| usage.free).or_else(|| self.0.space.as_ref()?.free())
    }

    /// Returns the directory's disk usage, or `None` if there is no directory or the system does not report
    /// it.
    pub fn usage(&self) -> Option<Usage> {
        self.pretended().or_else(|| self.0.space.as_ref()?.usage())
    }

    /// Returns the disk's metrics in the `OpenMetrics` text format, without the `# EOF` marker. Their names
    /// start with `prefix`.
    pub fn metrics(&self, prefix: &str) -> String {
        let usage = self.usage();
        let mut registry = Registry::with_prefix(format!("{prefix}_disk"));

        for (name, help, value) in [
            ("hung", "1 if the disk is unresponsive", Some(self.check_responsive().is_err().into())),
            (
                "missing",
                "1 if one of the node's data files is missing",
                Some(self.check_present().is_err().into()),
            ),
            ("size_bytes", "Total size of the node's data files", usage.map(|usage| usage.size)),
            (
                "free_bytes",
                "Free space on the file system that holds the node's data",
                usage.map(|usage| usage.free),
            ),
        ] {
            if let Some(value) = value {
                registry.register(name, help, ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)));
            }
        }
        registry.register("sync_seconds", "Duration of disk syncs", self.0.syncs.seconds.clone());

        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode_registry(&mut text, &registry);
        text
    }

    /// Makes the monitor report `usage` instead of the real disk usage.
    #[cfg(feature = "testing")]
    pub fn pretend(&self, usage: Usage) {
        *self.0.pretended.lock().unwrap_or_else(PoisonError::into_inner) = Some(usage);
    }

    /// Makes the next check treat in-memory files as deleted.
    #[cfg(feature = "testing")]
    pub fn pretend_deleted(&self) {
        for file in self.files() {
            file.set_path(Path::new("/deleted/file.redb"));
        }
    }

    /// Returns the monitored files, in the order in which they were added.
    pub fn files(&self) -> Vec<Arc<Activity>> {
        self.0.files.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn add_file(&self, activity: Arc<Activity>) {
        activity.syncs.get_or_init(|| self.0.syncs.clone());
        if let Some(space) = &self.0.space {
            activity.space.get_or_init(|| space.clone());
        }
        self.0.files.lock().unwrap_or_else(PoisonError::into_inner).push(activity);
    }

    fn pretended(&self) -> Option<Usage> {
        *self.0.pretended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tracks whether one file's writes and syncs are completing.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The number of completed operations at the last check.
    ended: u64,
    /// The number of consecutive checks at which an operation was running and none had completed.
    stalled_checks: u32,
}

impl Progress {
    /// Records a check of `file`, and returns whether it is hung.
    fn update(&mut self, file: &Activity) -> bool {
        let ended = file.ended.load(Relaxed);
        let is_stalled = ended == self.ended && file.begun.load(Relaxed) > ended;
        self.stalled_checks = if is_stalled { self.stalled_checks + 1 } else { 0 };
        self.ended = ended;
        self.stalled_checks >= CHECKS
    }
}

/// Disk space that is reserved for a write.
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
    /// A test holds the only permit while it simulates a hung file.
    gate: Semaphore,
    location: OnceLock<Location>,
    /// The monitor's sync statistics, which are set when the file is added to a monitor.
    syncs: OnceLock<Arc<Syncs>>,
    /// The monitor's space, which is set at the same time if it has a directory.
    space: OnceLock<Arc<Space>>,
}

impl Default for Activity {
    fn default() -> Self {
        Self {
            begun: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            gate: Semaphore::new(1),
            location: OnceLock::new(),
            syncs: OnceLock::new(),
            space: OnceLock::new(),
        }
    }
}

impl Activity {
    /// Waits while a test simulates a hung file. Writers that have no thread of their own call this before
    /// writing, because they must not block.
    pub async fn writable(&self) {
        if self.gate.available_permits() == 0 {
            drop(self.gate.acquire().await);
        }
    }

    /// Simulates a sync that hangs for `time`.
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
        let result = self.during(|| match self.syncs.get() {
            Some(syncs) => syncs.measure(sync),
            None => sync(),
        });

        // The free space must reflect a write before that write's reservation is dropped.
        if let Some(space) = self.space.get() {
            self.during(|| space.refresh_free());
        }
        result
    }

    pub(crate) fn during<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.begun.fetch_add(1, Relaxed);
        let result = operation();
        self.ended.fetch_add(1, Relaxed);
        result
    }
}

#[cfg(test)]
mod tests;

//! Ten well-known durability bugs.

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    /// A node acknowledges a write immediately, and syncs it later in a background task.
    AckBeforeSync,
    /// A node syncs with `spawn_blocking`, but does not await the job.
    AckBeforeBlockingJob,
    /// Group commit treats records that were appended during a sync as already synced.
    GroupCommitCoversLateRecords,
    /// Reads see a record before it is synced.
    ReadBeforeSync,
    /// A node stops waiting for a slow sync, and acknowledges the write.
    SyncTimeoutIsSuccess,
    /// Recovery accepts any complete record without verifying its checksum.
    NoChecksum,
    /// Recovery does not sync the records that it reads, although they may only be in the page cache.
    NoSyncAtStart,
    /// Recovery leaves a torn record in the log, so the next recovery misses all records after it.
    TornTailStays,
    /// A new snapshot overwrites the old one in place.
    SnapshotInPlace,
    /// The log is truncated before the snapshot that replaces it is synced.
    TruncateBeforeSnapshotSync,
}

pub const BUGS: [Bug; 10] = [
    Bug::AckBeforeSync,
    Bug::AckBeforeBlockingJob,
    Bug::GroupCommitCoversLateRecords,
    Bug::ReadBeforeSync,
    Bug::SyncTimeoutIsSuccess,
    Bug::NoChecksum,
    Bug::NoSyncAtStart,
    Bug::TornTailStays,
    Bug::SnapshotInPlace,
    Bug::TruncateBeforeSnapshotSync,
];

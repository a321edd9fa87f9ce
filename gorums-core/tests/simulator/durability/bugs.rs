//! Ten well-known bugs of durability.

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    /// A node acknowledges a write, and syncs it in a background task.
    AckBeforeSync,
    /// A node syncs in a job of `spawn_blocking`, and does not await the job.
    AckBeforeBlockingJob,
    /// Group commit counts the records that were appended during a sync as synced.
    GroupCommitCoversLateRecords,
    /// Reads see a record before it is synced.
    ReadBeforeSync,
    /// A node stops waiting for a slow sync, and acknowledges the write.
    SyncTimeoutIsSuccess,
    /// Recovery accepts each record that has its full length.
    NoChecksum,
    /// Recovery does not sync the records that it has read from the page cache.
    NoSyncAtStart,
    /// Recovery leaves a torn record in the log, so the next recovery misses all records behind it.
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

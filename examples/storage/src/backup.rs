//! Backup and restore. Both work page by page, so memory use does not grow with the size of the store.
//!
//! These functions use blocking file I/O. In a server, run them on a dedicated thread.

mod file;

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use gorums::Quorum;
use tokio::time::sleep;

use self::file::{Reader, Writer};
use crate::disk::{DiskError, read_stopped};
use crate::page::Room;
use crate::proto::Range;
use crate::store::{Error, Store};
use crate::tables;

/// The maximum number of attempts per page.
const ATTEMPTS: u32 = 5;
/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// An amount of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Size {
    /// The number of keys.
    pub keys: u64,
    /// The total length of all keys and values.
    pub bytes: u64,
}

impl Size {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.keys += 1;
        self.bytes += (key.len() + value.len()) as u64;
    }
}

/// Where a backup is written.
#[non_exhaustive]
pub enum Destination<'a> {
    /// A file. An existing backup is replaced only once the new one is complete. If it has keys, only the
    /// backup of a running store that also has keys can replace it.
    File(&'a Path),
    /// A file that replaces any existing backup.
    ForcedFile(&'a Path),
    /// A stream, such as a pipe. A failure leaves a partial backup in the stream, which a restore rejects.
    Stream(&'a mut (dyn Write + Send)),
}

impl std::fmt::Debug for Destination<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) | Self::ForcedFile(path) => path.fmt(f),
            Self::Stream(_) => f.write_str("a stream"),
        }
    }
}

/// The progress of a backup or restore.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Progress<'a> {
    /// The amount of the file checked so far.
    Checked(Size),
    /// The amount copied so far, and the total number of keys, if known.
    Copied(Size, Option<u64>),
    /// A call failed and will be retried.
    Stalled(&'a Error),
}

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The destination already exists and is not a backup.
    #[error("the file already exists and is not a backup: choose another name")]
    WouldOverwrite,
    /// The backup of one node's directory would replace an existing one, which may be newer.
    #[error(
        "refusing to overwrite this backup, because it may have writes that the node missed: choose another \
         name, or replace it with --force"
    )]
    WouldLose,
    /// The store is empty, and its backup would replace an existing one that has keys.
    #[error(
        "the store is empty, but the existing backup is not: restore it, choose another name, or replace it \
         with --force"
    )]
    EmptyStore,
    /// The file is not a backup.
    #[error("this file was not created by `storage backup`")]
    NoBackup,
    /// The file was written by a later release, in the given format version.
    #[error("the backup uses format {0}: restore it with a newer release")]
    Newer(u32),
    /// The file was truncated or modified.
    #[error("the backup is damaged ({0}): use another copy")]
    Damaged(&'static str),
    /// The store contains this key, but the backup lacks it or has a different value.
    #[error(
        "the store already contains other data, such as the key \"{}\": restore into a new store",
        .0.escape_ascii()
    )]
    NotEmpty(Bytes),
    /// Keys were deleted in the store, so it is not new.
    #[error("keys were deleted in this store, and a restore could bring them back: restore into a new store")]
    NotNew,
    /// The node's directory cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Too few nodes answered.
    #[error("{:#}", .0.cause())]
    Store(#[from] Error),
    /// A restore failed after it had started writing.
    #[error("the backup may be partially restored (run the restore again to finish): {0}")]
    Unfinished(Box<Self>),
}

/// Writes all keys of a running store to a file. The backup includes every write that was acknowledged before
/// the call, but like a [scan](Store::scan), it is not a snapshot. An existing backup at `path` is replaced
/// only once the new one is complete, and never by the backup of an empty store.
pub async fn save(store: &Store, path: &Path, report: impl Fn(Progress<'_>)) -> Result<Size, BackupError> {
    save_to(store, Destination::File(path), report).await
}

/// Like [`save`], but writes to any [`Destination`].
pub async fn save_to(
    store: &Store,
    to: Destination<'_>,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let store = store.clone().read_quorum(Quorum::Majority);
    let mut file = Writer::create(to)?;

    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        let page = with_retries(&report, || store.scan("", start.clone())).await?;
        for (key, value) in &page.entries {
            file.add(key, value)?;
        }
        report(Progress::Copied(file.size, None));
        next = page.next;
    }

    if file.endangers_earlier && file.size.keys == 0 {
        return Err(BackupError::EmptyStore);
    }
    Ok(file.finish()?)
}

/// Writes the keys in a stopped node's directory to a file, without modifying the directory. The backup lacks
/// any writes and deletions that this node missed, and may include writes that failed. It therefore never
/// replaces an existing backup that has keys.
pub fn save_directory(
    directory: &Path,
    path: &Path,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    save_directory_to(directory, Destination::File(path), report)
}

/// Like [`save_directory`], but writes to any [`Destination`].
pub fn save_directory_to(
    directory: &Path,
    to: Destination<'_>,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let mut file = Writer::create(to)?;
    if file.endangers_earlier {
        return Err(BackupError::WouldLose);
    }

    let mut written = Ok(());
    read_stopped(directory, |disk| {
        let (keys, deleted) = tables::count(disk, tables::DELETED)?;
        tables::visit(disk, &Range::default(), |key, _, value| {
            if let Some(value) = value {
                written = file.add(key, &value.read()?).map_err(BackupError::File);
            }
            report(Progress::Copied(file.size, Some(keys.saturating_sub(deleted))));
            Ok(written.is_ok())
        })
    })?;
    written?;

    Ok(file.finish()?)
}

/// Checks that a backup is complete and unmodified, and returns its size. This needs no store.
pub fn verify(backup: impl Read, report: impl Fn(Progress<'_>)) -> Result<Size, BackupError> {
    let mut reader = Reader::new(backup)?;
    while reader.next()?.is_some() {
        report(Progress::Checked(reader.size));
    }
    Ok(reader.size)
}

/// Populates a new store from a backup file. Before writing anything, it verifies the whole file, and checks
/// that the store contains only keys and values from the file and has never deleted a key. An interrupted
/// restore can therefore be run again, unless other clients have written. Their writes are never replaced.
pub async fn restore(store: &Store, path: &Path, report: impl Fn(Progress<'_>)) -> Result<Size, BackupError> {
    let file = File::open(path)?;
    if file.metadata()?.is_file() {
        restore_file(store, file, report).await
    } else {
        restore_from(store, file, report).await
    }
}

/// Like [`restore`], but reads from a stream such as a pipe. The stream is first copied to a temporary file,
/// because the backup is read several times.
pub async fn restore_from(
    store: &Store,
    mut stream: impl Read,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let mut file = tempfile::tempfile()?;
    io::copy(&mut stream, &mut file)?;
    restore_file(store, file, report).await
}

async fn restore_file(
    store: &Store,
    mut file: File,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let store = store.clone().read_quorum(Quorum::Majority);

    // Verify the whole file before touching the store.
    file.rewind()?;
    let size = verify(&file, &report)?;

    check_store(&store, Reader::rewind(&file)?, &report).await?;
    let filled = fill(&store, Reader::rewind(&file)?, size.keys, &report).await;
    filled.map_err(|error| BackupError::Unfinished(error.into()))?;
    Ok(size)
}

/// Rejects a store that contains other data or has deleted keys.
async fn check_store(
    store: &Store,
    mut file: Reader<&File>,
    report: &impl Fn(Progress<'_>),
) -> Result<(), BackupError> {
    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        let entries;
        (entries, next) =
            with_retries(report, || store.list(Range { start: start.clone(), end: Bytes::new() })).await?;

        for entry in entries {
            let Some(stored) = entry.value else { return Err(BackupError::NotNew) };

            // Keys are sorted in both the store and the file, so skip ahead to this one.
            loop {
                match file.next()? {
                    Some((key, _)) if key < entry.key => {}
                    Some((key, value)) if key == entry.key && value == stored => break,
                    _ => return Err(BackupError::NotEmpty(entry.key)),
                }
            }
        }

        report(Progress::Checked(file.size));
    }

    // The scan above cannot see deleted keys whose tombstones have been removed. However, removing tombstones
    // raises the generation, so a nonzero generation shows that keys were deleted.
    if with_retries(report, || store.generation()).await? > 0 {
        return Err(BackupError::NotNew);
    }
    Ok(())
}

async fn fill(
    store: &Store,
    mut file: Reader<&File>,
    keys: u64,
    report: &impl Fn(Progress<'_>),
) -> Result<(), BackupError> {
    let mut next = file.next()?;
    while next.is_some() {
        let mut page = Vec::new();
        let mut room = Room::default();
        while let Some(entry) = next.take_if(|(key, value)| room.take(key, Some(value.len()))) {
            page.push(entry);
            next = file.next()?;
        }

        with_retries(report, || store.restore_page(&page)).await?;
        report(Progress::Copied(file.size, Some(keys)));
    }
    Ok(())
}

/// Retries a failed call, so that a brief outage does not abort a long copy.
async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
    report: &impl Fn(Progress<'_>),
    call: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..ATTEMPTS {
        match call().await {
            Err(error) => report(Progress::Stalled(&error)),
            done => return done,
        }
        sleep(PAUSE).await;
    }
    call().await
}

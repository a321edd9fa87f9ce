//! Backups of a store. They go page by page, so memory does not grow with the data.
//!
//! These functions block on their file: in a server, run them on a thread of their own.

mod file;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use gorums::Quorum;
use tokio::time::sleep;

use self::file::{Reader, Writer};
use crate::disk::{DiskError, read_stopped};
use crate::proto::{Range, Version};
use crate::room::Room;
use crate::store::{Error, Store};
use crate::tables;

/// How often a page is tried, and the pause in between.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(500);

/// An amount of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Size {
    /// The number of keys.
    pub keys: u64,
    /// The length of all keys and values.
    pub bytes: u64,
}

impl Size {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.keys += 1;
        self.bytes += (key.len() + value.len()) as u64;
    }
}

/// Where a backup goes.
#[non_exhaustive]
pub enum Destination<'a> {
    /// A file. An earlier backup stays until the new one is whole, and stays for good if the new one would have no keys.
    File(&'a Path),
    /// A file, which replaces any earlier backup.
    ForcedFile(&'a Path),
    /// A stream, such as a pipe. After a failure it has a part, which a restore refuses.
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

/// How far a backup or a restore is.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Progress<'a> {
    /// So much of the file was checked.
    Checked(Size),
    /// So much was copied, of so many keys if that is known.
    Copied(Size, Option<u64>),
    /// A call has failed, and is made again.
    Stalled(&'a Error),
}

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
    /// Something else than a backup has the name of the new one.
    #[error("this exists and is not a backup: choose another name")]
    WouldOverwrite,
    /// A directory that is empty, or not that of a member, would replace an earlier backup.
    #[error(
        "this backup may be better than the directory, whose node has no keys or was no member: use the directory of another \
         node, or choose another name"
    )]
    WouldLose,
    /// A store without keys would replace an earlier backup that has some.
    #[error(
        "the store is empty, and this backup is not: restore it, choose another name, or replace it with --force"
    )]
    EmptyStore,
    /// The file is of another kind.
    #[error("this is not a file that `storage backup` wrote")]
    NoBackup,
    /// A later release wrote the file, in this format.
    #[error("the backup has format {0}: restore it with a newer release")]
    Newer(u32),
    /// The file was cut or altered.
    #[error("the backup is damaged, because {0}: use another copy")]
    Damaged(&'static str),
    /// The store has this key, and the backup has no or another value for it.
    #[error("the store has other data, such as the key \"{}\": restore into a new store", .0.escape_ascii())]
    NotEmpty(Bytes),
    /// Keys were deleted in the store, so it is not new.
    #[error("keys were deleted in this store, and a restore could bring them back: restore into a new store")]
    NotNew,
    /// The directory of a node cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Too few nodes have answered.
    #[error("{:#}", .0.cause())]
    Store(#[from] Error),
    /// A restore has failed after it had begun to write.
    #[error("the store may have a part of the backup: run the restore again to finish it: {0}")]
    Unfinished(Box<Self>),
}

/// Writes all keys of a running store to a file. It has every write that was acknowledged before the call; like a
/// [scan](Store::scan), it is not a snapshot. An earlier backup of that name stays until the new one is whole, and
/// is not replaced from an empty store.
pub async fn save(store: &Store, path: &Path, report: impl Fn(Progress<'_>)) -> Result<Size, BackupError> {
    save_to(store, Destination::File(path), report).await
}

/// Like [`save`], to any destination.
pub async fn save_to(
    store: &Store,
    to: Destination<'_>,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let store = store.clone().read_quorum(Quorum::Majority);
    let (mut file, mut next) = (Writer::create(to)?, Some(Bytes::new()));
    while let Some(start) = next {
        let page = persist(&report, || store.scan("", start.clone())).await?;
        page.entries.iter().try_for_each(|(key, value)| file.add(key, value))?;
        report(Progress::Copied(file.size, None));
        next = page.next;
    }
    if file.endangers_earlier && file.size.keys == 0 {
        return Err(BackupError::EmptyStore);
    }
    Ok(file.finish()?)
}

/// Writes the keys in the directory of one stopped node to a file, and leaves the directory as it is. The file lacks the
/// writes and deletions that this node has missed, and may have writes that failed. An earlier backup is replaced only from
/// a member that has keys.
pub fn save_directory(
    directory: &Path,
    path: &Path,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    save_directory_to(directory, Destination::File(path), report)
}

/// Like [`save_directory`], to any destination.
pub fn save_directory_to(
    directory: &Path,
    to: Destination<'_>,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let (mut file, mut written) = (Writer::create(to)?, Ok(()));
    read_stopped(directory, |disk, is_member| {
        let (keys, deleted) = tables::count(disk, tables::DELETED)?;
        if file.endangers_earlier && (!is_member || keys == deleted) {
            written = Err(BackupError::WouldLose);
            return Ok(false);
        }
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

/// Fills a new store from a file. Before it writes, it checks the whole file, and that the store has nothing but keys and values
/// of the file, and has never deleted a key. So an interrupted restore can be run again. Other clients must not write meanwhile.
pub async fn restore(store: &Store, path: &Path, report: impl Fn(Progress<'_>)) -> Result<Size, BackupError> {
    let file = File::open(path)?;
    if file.metadata()?.is_file() {
        restore_file(store, file, report).await
    } else {
        restore_from(store, file, report).await
    }
}

/// Like [`restore`], from a stream such as a pipe. It is copied to a temporary file first, because it is read several times.
pub async fn restore_from(
    store: &Store,
    mut stream: impl Read,
    report: impl Fn(Progress<'_>),
) -> Result<Size, BackupError> {
    let mut file = tempfile::tempfile()?;
    io::copy(&mut stream, &mut file)?;
    restore_file(store, file, report).await
}

async fn restore_file(store: &Store, file: File, report: impl Fn(Progress<'_>)) -> Result<Size, BackupError> {
    let store = store.clone().read_quorum(Quorum::Majority);
    let mut reader = Reader::new(&file)?;
    while reader.next()?.is_some() {
        report(Progress::Checked(reader.size));
    }
    let newest = check_store(&store, Reader::new(&file)?, &report).await?;
    let filled = fill(&store, Reader::new(&file)?, reader.size.keys, newest, &report).await;
    filled.map_err(|error| BackupError::Unfinished(error.into()))?;
    Ok(reader.size)
}

/// Refuses a store that has other data, or has deleted keys. Returns its newest version.
async fn check_store(
    store: &Store,
    mut file: Reader<'_>,
    report: &impl Fn(Progress<'_>),
) -> Result<Version, BackupError> {
    let (mut newest, mut next) = (None, Some(Bytes::new()));
    while let Some(start) = next {
        let entries;
        (entries, next) =
            persist(report, || store.list(Range { start: start.clone(), end: Bytes::new() })).await?;
        for entry in entries {
            newest = newest.max(entry.version);
            let Some(stored) = entry.value else { return Err(BackupError::NotNew) };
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
    // The generation grows before deletions are forgotten, so it tells of those that the list has missed.
    if persist(report, || store.generation()).await? > 0 {
        return Err(BackupError::NotNew);
    }
    Ok(newest.unwrap_or_default())
}

async fn fill(
    store: &Store,
    mut file: Reader<'_>,
    keys: u64,
    newest: Version,
    report: &impl Fn(Progress<'_>),
) -> Result<(), BackupError> {
    let mut next = file.next()?;
    while next.is_some() {
        let (mut page, mut room) = (Vec::new(), Room::default());
        while let Some(entry) = next.take_if(|(key, value)| room.take(key, Some(value.len()))) {
            page.push(entry);
            next = file.next()?;
        }
        persist(report, || store.put_page(&page, newest)).await?;
        report(Progress::Copied(file.size, Some(keys)));
    }
    Ok(())
}

/// Repeats a call that fails, so that a short outage does not end a long copy.
async fn persist<T, F: Future<Output = Result<T, Error>>>(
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

//! A write-ahead log with checksums and group commit.
//!
//! The log accesses its file only through the [`LogFile`] trait, so the same code runs on a real file and on
//! a simulated one. The simulation in `wal/tests.rs` checks after each crash that the log still contains
//! every record that it reported as durable.
//!
//! Open each file only once per process, because the log's task keeps writing queued records after you drop
//! the [`Log`]. A record whose `append` is dropped may still become durable.
//!
//! Records are written in *batches*, one for each sync. A batch begins with a marker, which proves that
//! everything before it was durable. Damage that is followed by a marker therefore cannot be a torn write,
//! and the log refuses to open. **Damage to the last batch looks like a torn write**, and loses the rest of
//! that batch. To survive that, keep copies on other nodes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;

use gorums::testing::sim;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

/// The file operations that the log uses. All methods may block.
pub trait LogFile: Send + Sync + 'static {
    /// Returns the whole contents.
    fn read_all(&self) -> io::Result<Vec<u8>>;
    /// Writes at `offset`, which is at most the file's length. A file in append mode cannot do this.
    fn write_from(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Shortens the file to `len` bytes.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Makes all earlier changes durable.
    fn sync(&self) -> io::Result<()>;
}

/// The capacity of the queue, and the maximum number of records per sync.
const MAX_BATCH: usize = 256;

/// An encoded record, and the channel that notifies its caller once it is durable.
type PendingWrite = (Vec<u8>, oneshot::Sender<()>);

/// A handle to a write-ahead log. A background task does the writing.
#[derive(Clone, Debug)]
pub struct Log {
    queue: mpsc::Sender<PendingWrite>,
}

impl Log {
    /// Opens the log, and returns it along with the records that it already contains.
    ///
    /// Fails with [`InvalidData`](io::ErrorKind::InvalidData), and leaves the file alone, if it is damaged.
    pub async fn open(file: impl LogFile) -> io::Result<(Self, Vec<Vec<u8>>)> {
        let file = Arc::new(file);
        let recovery_file = file.clone();
        let (records, len) = spawn_blocking(move || recover(&*recovery_file)).await??;

        let (sender, receiver) = mpsc::channel(MAX_BATCH);
        tokio::spawn(write_batches(file, len, receiver));

        Ok((Self { queue: sender }, records))
    }

    /// Appends a record, and waits until it is durable.
    ///
    /// If this fails, the record may or may not be in the log after a restart.
    pub async fn append(&self, record: &[u8]) -> io::Result<()> {
        let len = u32::try_from(record.len()).map_err(io::Error::other)?;
        let frame = [&len.to_le_bytes()[..], &checksum(record), record].concat();

        // If the log has stopped, `caller` is dropped, and `synced` reports the error.
        let (caller, synced) = oneshot::channel();
        let _ = self.queue.send((frame, caller)).await;
        synced.await.map_err(|_| io::Error::other("the log has stopped: open it again"))
    }
}

/// Writes queued records until every `Log` handle is dropped or a write fails.
async fn write_batches(file: Arc<impl LogFile>, mut len: usize, mut queue: mpsc::Receiver<PendingWrite>) {
    let mut batch = Vec::new();

    // Group commit: the records that arrive during one sync share the next one.
    while queue.recv_many(&mut batch, MAX_BATCH).await > 0 {
        let (frames, callers): (Vec<Vec<u8>>, Vec<oneshot::Sender<()>>) = batch.drain(..).unzip();

        let bytes = [&marker(len)[..], &frames.concat()].concat();
        let offset = len as u64;
        len += bytes.len();

        let file = file.clone();
        let write = move || file.write_from(offset, &bytes).and_then(|()| file.sync());
        let result = spawn_blocking(write).await.unwrap_or_else(|panic| Err(panic.into()));

        // After an error, the file's contents are unknown, so it is not safe to continue.
        if let Err(error) = result {
            tracing::error!("the log has stopped: {error}");
            return;
        }

        for caller in callers {
            let _ = caller.send(());
        }
    }
}

/// Reads the records, and cuts off a torn tail. Also returns the file's new length.
fn recover(file: &impl LogFile) -> io::Result<(Vec<Vec<u8>>, usize)> {
    let bytes = file.read_all()?;
    let has_marker = |offset: usize| bytes[offset..].starts_with(&marker(offset));

    let mut records = Vec::new();
    let mut len = 0;
    let mut last_batch = 0;
    loop {
        let start = if has_marker(len) { len + marker(len).len() } else { len };
        let Some((record, rest)) = split_frame(&bytes[start..]) else { break };
        if start > len {
            last_batch = len;
        }
        records.push(record.to_vec());
        len = bytes.len() - rest.len();
    }

    if (len + 1..bytes.len()).any(has_marker) {
        let advice = "restore it from a backup, or replace this node";
        let reason = format!("the log is damaged after record {}, at byte {len}: {advice}", records.len());
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    if len < bytes.len() {
        sim::reached("a torn tail");
        file.truncate(len as u64)?;
    }

    // The previous process may not have synced the last batch. If its sync has failed, Linux still returns
    // those bytes, but no later sync covers them, so write them again.
    file.write_from(last_batch as u64, &bytes[last_batch..len])?;
    file.sync()?;
    Ok((records, len))
}

/// Returns the bytes that begin a batch at this offset.
fn marker(offset: usize) -> [u8; 8] {
    checksum(&(offset as u64).to_le_bytes())
}

/// Returns the first record and the remaining bytes, or `None` if its frame is incomplete or corrupt.
///
/// A frame consists of a 4-byte length, an 8-byte checksum and the record.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, bytes) = bytes.split_first_chunk()?;
    let (stored_checksum, bytes) = bytes.split_first_chunk()?;
    let (record, rest) = bytes.split_at_checked(u32::from_le_bytes(*len) as usize)?;

    (*stored_checksum == checksum(record)).then_some((record, rest))
}

/// Computes the FNV-1a hash. An empty record has a nonzero hash, so a run of zeros is not a valid frame.
fn checksum(bytes: &[u8]) -> [u8; 8] {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x100_0000_01b3;

    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(PRIME);
    bytes.iter().fold(OFFSET_BASIS, step).to_le_bytes()
}

/// A file from [`open_real`]. An arbitrary [`File`] would not do, because it might be in append mode.
#[derive(Debug)]
pub struct RealFile(File);

/// Opens or creates a file named `log` in `directory`. This works only on Unix.
pub fn open_real(directory: &Path) -> io::Result<RealFile> {
    let file =
        File::options().read(true).write(true).create(true).truncate(false).open(directory.join("log"))?;

    // A new file survives a power failure only if its directory has been synced.
    File::open(directory)?.sync_all()?;
    Ok(RealFile(file))
}

impl LogFile for RealFile {
    fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut file = &self.0;
        file.rewind()?;

        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write_from(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = &self.0;
        file.seek(SeekFrom::Start(offset))?;
        file.write_all(bytes)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests;

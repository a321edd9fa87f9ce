use std::io;
use std::sync::Arc;

#[cfg(test)]
use gorums::testing::sim::reached;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

#[cfg(not(test))]
fn reached(_state: &str) {}

/// The file operations that the log uses. All methods may block.
pub trait LogFile: Send + Sync + 'static {
    fn read_all(&self) -> io::Result<Vec<u8>>;
    fn append(&self, bytes: &[u8]) -> io::Result<()>;
    fn truncate(&self, len: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

#[derive(Clone, Debug)]
pub struct Log(mpsc::Sender<(Vec<u8>, oneshot::Sender<()>)>);

impl Log {
    /// Returns the log, and the records that it already has.
    pub async fn open(file: impl LogFile) -> io::Result<(Self, Vec<Vec<u8>>)> {
        let file = Arc::new(file);
        let recovering = file.clone();
        let records = spawn_blocking(move || recover(&*recovering)).await??;
        let (sender, mut queue) = mpsc::channel(256);
        tokio::spawn(async move {
            let mut batch = Vec::new();
            // Group commit: the records that arrive during one sync share the next one.
            while queue.recv_many(&mut batch, 256).await > 0 {
                let (frames, callers): (Vec<Vec<u8>>, Vec<oneshot::Sender<()>>) = batch.drain(..).unzip();
                let file = file.clone();
                let write = move || file.append(&frames.concat()).and_then(|()| file.sync());
                // After an error, the content of the file is unknown, so the log stops.
                if let Err(error) = spawn_blocking(write).await.unwrap_or_else(|panic| Err(panic.into())) {
                    return tracing::error!("the log has stopped: {error}");
                }
                for caller in callers {
                    let _ = caller.send(());
                }
            }
        });
        Ok((Self(sender), records))
    }

    /// Returns when the record is durable. After an error, the next start may or may not find it.
    pub async fn append(&self, record: &[u8]) -> io::Result<()> {
        let len = u32::try_from(record.len()).map_err(io::Error::other)?;
        let frame = [&len.to_le_bytes()[..], &checksum(record), record].concat();
        let (caller, synced) = oneshot::channel();
        let _ = self.0.send((frame, caller)).await;
        synced.await.map_err(|_| io::Error::other("the log has stopped: open it again"))
    }
}

fn recover(file: &impl LogFile) -> io::Result<Vec<Vec<u8>>> {
    let bytes = file.read_all()?;
    let (mut records, mut rest) = (Vec::new(), &bytes[..]);
    while let Some((record, next)) = split_frame(rest) {
        records.push(record.to_vec());
        rest = next;
    }
    if !rest.is_empty() {
        reached("a torn tail");
        file.truncate((bytes.len() - rest.len()) as u64)?;
    }
    // The previous process may have left these records in the page cache only.
    file.sync()?;
    Ok(records)
}

/// Returns the first record and the bytes behind it, unless that record is damaged.
fn split_frame(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, bytes) = bytes.split_first_chunk()?;
    let (sum, bytes) = bytes.split_first_chunk()?;
    let (record, rest) = bytes.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    (*sum == checksum(record)).then_some((record, rest))
}

/// FNV-1a. It is not zero for an empty record, so a tail of zeros is no valid frame.
fn checksum(bytes: &[u8]) -> [u8; 8] {
    let add = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, add).to_le_bytes()
}

//! Sends a snapshot file to a node as an upload, and installs it atomically.
//!
//! Concurrent uploads can finish in any order, so an older snapshot must not replace a newer one. The node
//! therefore names each file after the snapshot's *index*, such as the position of the last log entry that it
//! covers, and loads the [latest](Directory::latest) one. It may delete the older ones.
//!
//! The code needs tempfile 3, Tokio's `fs` and `io-util` features, and tokio-util's `io` feature.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use gorums::{MetadataMap, Node, Requests, ServerContext, Status};
use tempfile::NamedTempFile;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;
use tokio_util::io::ReaderStream;

/// Uploads have their own order key, so that other calls to the node do not wait behind them.
const UPLOADS: u8 = 1;
/// Choose a timeout that suits your largest snapshot. Without one, an upload never ends if the node's disk
/// hangs.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Large enough to amortize the cost of a message, and far below `max_message_size`.
const CHUNK_LEN: usize = 64 << 10;

/// The name of a complete snapshot is this prefix, followed by its index.
const COMPLETE: &str = "snapshot-";
/// The prefix of a file whose upload has not finished.
const PARTIAL: &str = ".partial-snapshot-";

/// A node that receives snapshots.
#[gorums::service(package = "protocols.snapshot")]
pub trait Snapshots {
    /// Stores a snapshot, whose index is in the `index` metadata, and replies once it is durable.
    #[rpc(upload)]
    async fn install(&self, ctx: &ServerContext, chunks: Requests<Bytes>) -> Result<(), Status>;
}

/// Sends the file at `path`, which must not be modified meanwhile.
///
/// If this fails or is dropped, the snapshot may still have been installed. Sending it again is harmless.
pub async fn send(node: &Node, path: &Path, index: u64) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut metadata = MetadataMap::new();
    metadata.insert("index", index.into());

    let chunks = ReaderStream::with_capacity(File::open(path).await?, CHUNK_LEN);
    node.install(chunks).metadata(metadata).order_key(UPLOADS).timeout(TIMEOUT).await?;
    Ok(())
}

/// The directory in which one node keeps its snapshots.
#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

impl Directory {
    /// Opens an existing directory at startup, and deletes the partial uploads that a crash has left behind.
    /// This blocks on the disk.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(PARTIAL) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(Self(path))
    }

    /// Returns the index and path of the snapshot with the highest index. This blocks on the disk.
    pub fn latest(&self) -> io::Result<Option<(u64, PathBuf)>> {
        let mut latest = None;
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let name = entry.file_name();
            let index = name.to_str().and_then(|name| name.strip_prefix(COMPLETE)?.parse().ok());
            latest = latest.max(index.map(|index| (index, entry.path())));
        }
        Ok(latest)
    }
}

impl Snapshots for Directory {
    async fn install(&self, ctx: &ServerContext, mut chunks: Requests<Bytes>) -> Result<(), Status> {
        let index = ctx.metadata().get("index").and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
        let index = index.ok_or_else(|| Status::invalid_argument("missing or invalid snapshot index"))?;

        // A failed upload ends with an error here, and dropping `path` deletes its file.
        let (file, path) = NamedTempFile::with_prefix_in(PARTIAL, &self.0)?.into_parts();
        let mut file = File::from_std(file);
        while let Some(chunk) = chunks.message().await? {
            file.write_all(&chunk).await?;
        }

        file.flush().await?;
        file.sync_all().await?;
        path.persist(self.0.join(format!("{COMPLETE}{index}"))).map_err(|failed| failed.error)?;

        // Sync the directory too, so that the rename survives a crash.
        File::open(&self.0).await?.sync_all().await?;
        Ok(())
    }
}

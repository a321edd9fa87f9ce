//! Snapshot data as a stream of bytes.

use std::io::{self, Cursor};
use std::pin::pin;

use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{self, Stream, TryStreamExt};

/// Converts snapshot data to and from a byte stream.
///
/// It is implemented for in-memory data. Implement it for a file-backed type to send snapshots in constant
/// memory.
pub trait SnapshotData: Send + Sized + 'static {
    /// Where a group receives snapshots, such as a directory: see
    /// [`insert_with`](crate::Groups::insert_with).
    type Destination: Send + Sync + 'static;

    /// Returns the bytes in chunks of any size. They are read as fast as the peer accepts them. An error
    /// aborts the transfer.
    fn into_chunks(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static;

    /// Receives the same bytes, possibly chunked differently. If the transfer is interrupted, `chunks` yields
    /// an error, which you must return. Several transfers to one destination may overlap.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped if the server shuts down, or if it takes no chunk for a minute.
    fn from_chunks(
        destination: &Self::Destination,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send,
    ) -> impl Future<Output = io::Result<Self>> + Send;
}

impl SnapshotData for Vec<u8> {
    type Destination = ();

    fn into_chunks(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        Bytes::from(self).into_chunks()
    }

    async fn from_chunks((): &(), chunks: impl Stream<Item = io::Result<Bytes>> + Send) -> io::Result<Self> {
        let mut data = Self::new();
        let mut chunks = pin!(chunks);
        while let Some(chunk) = chunks.try_next().await? {
            data.try_reserve(chunk.len())?;
            data.extend_from_slice(&chunk);
        }
        Ok(data)
    }
}

impl SnapshotData for Bytes {
    type Destination = ();

    fn into_chunks(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        stream::once(ready(Ok(self)))
    }

    async fn from_chunks((): &(), chunks: impl Stream<Item = io::Result<Bytes>> + Send) -> io::Result<Self> {
        Vec::from_chunks(&(), chunks).await.map(Self::from)
    }
}

/// All data is sent, regardless of the cursor's position. The received cursor is at position 0.
impl<T: SnapshotData> SnapshotData for Cursor<T> {
    type Destination = T::Destination;

    fn into_chunks(self) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
        self.into_inner().into_chunks()
    }

    async fn from_chunks(
        destination: &T::Destination,
        chunks: impl Stream<Item = io::Result<Bytes>> + Send,
    ) -> io::Result<Self> {
        T::from_chunks(destination, chunks).await.map(Self::new)
    }
}

//! Writes the messages of a response to its HTTP/2 stream: as the client has room for them, and never with trailers behind half a message.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::{Reason, SendStream};
use http::HeaderMap;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use crate::wire::PREFIX;

/// How much of the client's window is reserved at once, so that a large message leaves room for other streams.
const CHUNK: usize = 64 << 10;

/// After so many bytes, a chunk is [watched](WatchedChunk), and the previous watched chunk has to be written first. So `h2` holds about
/// twice this much of a response. Its own limit is the same for all streams of a connection, and node streams need megabytes.
const WATCH_INTERVAL: usize = 2 * CHUNK;

/// The client has given the call up, or its connection has ended.
#[derive(Debug)]
pub(super) struct Gone;

impl From<h2::Error> for Gone {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

/// The body of a response whose headers were sent.
pub(super) struct Writer {
    stream: SendStream<Bytes>,
    /// The data that waits for room.
    unsent: Bytes,
    position: Position,
    /// Whether chunks are watched. Otherwise, `h2` takes megabytes, so a reply can be complete at a deadline although it is still on its way.
    is_paced: bool,
    bytes_since_watch: usize,
    /// Resolves when `h2` has written the last watched chunk.
    watch: Option<oneshot::Receiver<()>>,
}

impl Writer {
    pub(super) fn new(stream: SendStream<Bytes>, is_paced: bool) -> Self {
        Self {
            stream,
            unsent: Bytes::new(),
            position: Position::default(),
            is_paced,
            bytes_since_watch: 0,
            watch: None,
        }
    }

    pub(super) fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(drop)
    }

    /// Sends data as the client has room for it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the rest of the data is kept for [`finish_message`](Self::finish_message).
    pub(super) async fn write(&mut self, data: Bytes) -> Result<(), Gone> {
        self.unsent = data;
        while !self.unsent.is_empty() {
            let is_watched = self.is_paced && self.bytes_since_watch >= WATCH_INTERVAL;
            if is_watched && let Some(watch) = self.watch.take() {
                tokio::select! {
                    biased;
                    _ = watch => {}
                    () = poll_fn(|cx| self.poll_gone(cx)) => return Err(Gone),
                }
            }
            let wanted = self.unsent.len().min(CHUNK);
            self.stream.reserve_capacity(wanted);
            let mut capacity = self.stream.capacity();
            while capacity == 0 {
                poll_fn(|cx| self.stream.poll_capacity(cx)).await.ok_or(Gone)??;
                capacity = self.stream.capacity();
            }
            let mut chunk = self.unsent.split_to(capacity.min(wanted));
            self.position.advance(&chunk);
            if is_watched {
                let (written, watch) = oneshot::channel();
                chunk = Bytes::from_owner(WatchedChunk { chunk, _written: written });
                (self.watch, self.bytes_since_watch) = (Some(watch), 0);
            }
            self.bytes_since_watch = self.bytes_since_watch.saturating_add(chunk.len());
            self.stream.send_data(chunk, false)?;
        }
        Ok(())
    }

    /// Sends the rest of a half-sent message, as far as it is at hand. Its cancel safety is that of [`write`](Self::write).
    pub(super) async fn finish_message(&mut self) -> Result<(), Gone> {
        if !self.position.is_within_message() {
            return Ok(());
        }
        let len = self.position.clone().advance_within_message(&self.unsent);
        self.write(self.unsent.slice(..len)).await
    }

    /// Ends the response as its body has ended.
    pub(super) fn finish(&mut self, trailers: Option<HeaderMap>) -> Result<(), Gone> {
        match trailers {
            Some(trailers) => self.stream.send_trailers(trailers)?,
            None => self.stream.send_data(Bytes::new(), true)?,
        }
        Ok(())
    }

    /// Ends the response with a status. Within a message, it resets the stream instead: clients take trailers there for a broken response.
    pub(super) fn fail(&mut self, status: &Status) {
        if self.position.is_within_message() {
            let is_cancelled = matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded);
            return self.stream.send_reset(if is_cancelled {
                Reason::CANCEL
            } else {
                Reason::INTERNAL_ERROR
            });
        }
        // Sending fails if the client has gone. If the metadata of the status does not fit, the call ends without it.
        let mut trailers = HeaderMap::new();
        let _ = status.add_header(&mut trailers);
        let _ = self.stream.send_trailers(trailers);
    }
}

/// Data that tells when `h2` drops it, which it does when it has written it.
struct WatchedChunk {
    chunk: Bytes,
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for WatchedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

/// How much of the current gRPC message was sent. Pure.
#[derive(Clone, Default)]
struct Position {
    /// The bytes of its prefix that were sent; 0 between two messages.
    prefix_bytes: usize,
    /// The bytes behind the prefix that are still to be sent. Within the prefix, the first bytes of that number.
    missing_bytes: usize,
}

impl Position {
    fn is_within_message(&self) -> bool {
        self.prefix_bytes > 0
    }

    fn advance(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            data = &data[self.advance_within_message(data)..];
        }
    }

    /// Advances over the data up to the end of one message. Returns the number of bytes.
    fn advance_within_message(&mut self, data: &[u8]) -> usize {
        let prefix = &data[..data.len().min(PREFIX - self.prefix_bytes)];
        for byte in prefix {
            // The first byte is a flag, and the others are the length.
            if self.prefix_bytes > 0 {
                self.missing_bytes = (self.missing_bytes << 8) | usize::from(*byte);
            }
            self.prefix_bytes += 1;
        }
        let content = self.missing_bytes.min(data.len() - prefix.len());
        self.missing_bytes -= content;
        if (self.prefix_bytes, self.missing_bytes) == (PREFIX, 0) {
            self.prefix_bytes = 0;
        }
        prefix.len() + content
    }
}

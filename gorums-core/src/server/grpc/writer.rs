//! Writes a response's messages to its HTTP/2 stream as flow control allows, and never sends trailers in the
//! middle of a message.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::{Reason, SendStream};
use http::HeaderMap;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use crate::wire::PREFIX;

/// How much of the client's window is reserved at a time, so that a large message leaves room for other
/// streams.
const CHUNK: usize = 64 << 10;

/// The number of bytes between [watched](WatchedChunk) chunks. Each watched chunk waits until the previous
/// one has been written, so `h2` buffers about twice this much of a response. `h2`'s own buffer limit cannot
/// be used, because it applies to every stream on a connection, and node streams need megabytes.
const WATCH_INTERVAL: usize = 2 * CHUNK;

/// The client has cancelled the call, or its connection has closed.
#[derive(Debug)]
pub(super) struct Gone;

impl From<h2::Error> for Gone {
    fn from(_: h2::Error) -> Self {
        Self
    }
}

/// Writes the body of a response whose headers have been sent.
pub(super) struct Writer {
    stream: SendStream<Bytes>,
    /// Data that is waiting for flow control capacity.
    unsent: Bytes,
    position: Position,
    /// Whether writing pauses until `h2` has written earlier chunks. If not, `h2` buffers megabytes, which
    /// lets a reply complete even if it is still in transit at its deadline.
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

    /// Sends data as the client's flow control window allows.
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
                self.watch = Some(watch);
                self.bytes_since_watch = 0;
            }
            self.bytes_since_watch = self.bytes_since_watch.saturating_add(chunk.len());
            self.stream.send_data(chunk, false)?;
        }
        Ok(())
    }

    /// Sends as much of a partially sent message as is available. Has the same cancel safety as
    /// [`write`](Self::write).
    pub(super) async fn finish_message(&mut self) -> Result<(), Gone> {
        if !self.position.is_within_message() {
            return Ok(());
        }
        let len = self.position.clone().advance_within_message(&self.unsent);
        self.write(self.unsent.slice(..len)).await
    }

    /// Ends the response normally, with the body's trailers if it has any.
    pub(super) fn finish(&mut self, trailers: Option<HeaderMap>) -> Result<(), Gone> {
        match trailers {
            Some(trailers) => self.stream.send_trailers(trailers)?,
            None => self.stream.send_data(Bytes::new(), true)?,
        }
        Ok(())
    }

    /// Ends the response with a status. In the middle of a message, resets the stream instead, because
    /// clients would treat trailers there as a malformed response.
    pub(super) fn fail(&mut self, status: &Status) {
        if self.position.is_within_message() {
            let is_cancelled = matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded);
            let reason = if is_cancelled { Reason::CANCEL } else { Reason::INTERNAL_ERROR };
            return self.stream.send_reset(reason);
        }

        // Ignore errors: sending fails if the client is gone, and status metadata that does not fit is
        // omitted.
        let mut trailers = HeaderMap::new();
        let _ = status.add_header(&mut trailers);
        let _ = self.stream.send_trailers(trailers);
    }
}

/// A chunk that signals when `h2` drops it, which happens once it has been written.
struct WatchedChunk {
    chunk: Bytes,
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for WatchedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

/// Tracks how much of the current gRPC message has been sent. Performs no I/O.
#[derive(Clone, Default)]
struct Position {
    /// The number of prefix bytes sent, or 0 between messages.
    prefix_bytes: usize,
    /// The number of payload bytes left to send. While the prefix is incomplete, this holds the leading bytes
    /// of the length.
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

    /// Advances over `data`, stopping at the end of the current message. Returns the number of bytes
    /// consumed.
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
        if self.prefix_bytes == PREFIX && self.missing_bytes == 0 {
            self.prefix_bytes = 0;
        }
        prefix.len() + content
    }
}

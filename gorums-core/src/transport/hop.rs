//! What the first settings of a connection tell about its other end, which may be a proxy.
//!
//! Headers travel from end to end. Settings, windows, pings and GOAWAY belong to one hop.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::transport::lean::frame::{HEAD, Head, SETTING};
use crate::transport::{BoxedIo, STREAM_WINDOW};

const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;
/// No more settings than these are read.
const MAX_LEN: usize = 16 * SETTING.len();

/// The other end of a connection. All answers are false before its first frame, and always for the default.
#[derive(Clone, Default)]
pub(crate) struct Hop(Option<Arc<OnceLock<Vec<u8>>>>);

impl Hop {
    /// Reads along on a byte stream whose first frame follows a preface of this length.
    pub(super) fn of(io: BoxedIo, preface: usize) -> (Self, BoxedIo) {
        let settings = Some(Arc::default());
        (Self(settings.clone()), Box::new(Reader { io, settings, preface, read: Vec::new() }))
    }

    fn settings(&self) -> Option<&Vec<u8>> {
        self.0.as_ref()?.get()
    }

    fn setting(&self, id: u16) -> Option<u32> {
        let found = self
            .settings()?
            .chunks_exact(SETTING.len())
            .rfind(|setting| setting.starts_with(&id.to_be_bytes()));
        Some(u32::from_be_bytes(*found?.last_chunk()?))
    }

    /// Whether it is a Rust node itself: no proxy offers lean frames.
    pub(crate) fn is_rust_node(&self) -> bool {
        self.settings().is_some_and(|settings| settings.starts_with(&SETTING))
    }

    /// Whether it is a Go node itself: grpc-go states the default frame size, and unlike proxies, it does not limit streams.
    /// Neither does tonic, but it always states a window and a limit for headers.
    pub(crate) fn is_go_node(&self) -> bool {
        let states = |id| self.setting(id).is_some();
        self.setting(MAX_FRAME_SIZE) == Some(16_384)
            && !states(MAX_CONCURRENT_STREAMS)
            && !(states(INITIAL_WINDOW_SIZE) && states(MAX_HEADER_LIST_SIZE))
    }

    /// Whether it grants each stream the window that Rust nodes do.
    pub(crate) fn has_full_window(&self) -> bool {
        self.setting(INITIAL_WINDOW_SIZE) == Some(STREAM_WINDOW)
    }
}

struct Reader {
    io: BoxedIo,
    /// Where the settings go. Absent once they are known.
    settings: Option<Arc<OnceLock<Vec<u8>>>>,
    preface: usize,
    read: Vec<u8>,
}

impl Reader {
    #[cold]
    fn poll_read_along(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        self.read.extend(buf.filled()[before..].iter().take(self.preface + HEAD + MAX_LEN));
        let frame = self.read.get(self.preface..).unwrap_or_default();
        if let Some(settings) =
            Head::parse(frame).and_then(|head| frame.get(HEAD..HEAD + head.len.min(MAX_LEN)))
            && let Some(known) = self.settings.take()
        {
            known.get_or_init(|| settings.to_vec());
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Reader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.settings.is_some() {
            self.poll_read_along(cx, buf)
        } else {
            Pin::new(&mut self.io).poll_read(cx, buf)
        }
    }
}

impl AsyncWrite for Reader {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

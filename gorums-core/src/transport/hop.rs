//! What the first settings of a connection tell about its other end, which may be a proxy.
//!
//! Headers travel from end to end. Settings, windows, pings and GOAWAY belong to one hop.

use std::sync::{Arc, OnceLock};

use crate::transport::STREAM_WINDOW;
use crate::transport::lean::frame::{HEAD, Head, SETTING};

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

/// Finds the settings of a [`Hop`] in the first bytes that a connection receives.
pub(super) struct HopReader {
    settings: Arc<OnceLock<Vec<u8>>>,
    preface: usize,
    /// The bytes so far; `None` once the settings are known.
    received: Option<Vec<u8>>,
}

impl HopReader {
    /// For a connection whose first frame follows a preface of this length.
    pub(super) fn new(preface: usize) -> Self {
        Self { settings: Arc::default(), preface, received: Some(Vec::new()) }
    }

    pub(super) fn hop(&self) -> Hop {
        Hop(Some(self.settings.clone()))
    }

    /// Looks at the next bytes of the connection.
    #[inline]
    pub(super) fn read(&mut self, bytes: &[u8]) {
        let Some(received) = &mut self.received else { return };
        received.extend_from_slice(&bytes[..bytes.len().min(self.preface + HEAD + MAX_LEN)]);
        let frame = received.get(self.preface..).unwrap_or_default();
        if let Some(settings) =
            Head::parse(frame).and_then(|head| frame.get(HEAD..HEAD + head.len.min(MAX_LEN)))
        {
            self.settings.get_or_init(|| settings.to_vec());
            self.received = None;
        }
    }
}

//! State shared between a plain gRPC call's handler and its response.

use std::any::Any;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use futures_util::stream::try_unfold;
use http::HeaderMap;
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::compression;
use super::requests::RequestReader;
use crate::id::{Initiator, MessageId};
use crate::link::outbox::Outbox;
use crate::peer::access::{Charge, MemoryHolder, Permit};
use crate::server::handler::active::Active;
use crate::server::handler::context::ServerContext;
use crate::server::serving::TonicOptions;
use crate::server::session::{PlainGrpcCall, PlainUpload};
use crate::transport::prepare_headers;
use crate::util::sync::Mutex;
use crate::wire::{self, ACCEPT_ENCODING, ENCODING};

/// The maximum size of a response's metadata or status. gRPC clients accept 8 KiB by default, including the
/// standard headers.
pub(super) const MAX_HEADERS: usize = 7 << 10;

/// The initial outbox capacity. Without it, the buffer would be reallocated several times, even for a tiny
/// reply.
const SHORT_REPLY_BYTES: usize = 128;

/// Method names for marker messages, which keep events ordered relative to the replies in the outbox. They
/// are never sent to the client.
pub(super) mod mark {
    /// The headers can be sent.
    pub(crate) const BEGIN: &str = "begin";
    pub(crate) const COMPRESSED: &str = "compressed";
    pub(crate) const UNCOMPRESSED: &str = "uncompressed";
}

impl ServerContext {
    /// Returns the context of a [plain gRPC call](crate::ServerBuilder::plain_grpc), or `None` if the caller
    /// is a gorums client.
    pub fn grpc(&self) -> Option<&GrpcContext> {
        (self.request().session.peer.grpc.as_deref()? as &dyn Any).downcast_ref()
    }
}

/// Features specific to a [plain gRPC call](crate::ServerBuilder::plain_grpc): response metadata and
/// compression.
///
/// ```
/// # use gorums::{MetadataMap, ServerContext, Status};
/// # fn handler(ctx: &ServerContext) -> Result<(), Status> {
/// if let Some(grpc) = ctx.grpc() {
///     let mut headers = MetadataMap::new();
///     headers.insert("revision", 7.into());
///     grpc.add_headers(headers)?;
/// }
/// # Ok(()) }
/// ```
pub struct GrpcContext {
    pub(super) outbox: Arc<Outbox>,
    pub(super) permit: Arc<Permit>,
    pub(super) can_compress: bool,
    /// Whether the client specified a compression algorithm for its requests.
    pub(super) names_encoding: bool,
    pub(super) compresses_by_default: bool,
    is_request_compressed: AtomicBool,
    /// Whether a streaming handler has started, but the marker that releases the response headers has not
    /// been queued yet.
    has_new_stream: AtomicBool,
    reply_limit_like_tonic: Option<usize>,
    /// The call's final result.
    pub(super) ending: OnceLock<Result<(), Status>>,
    /// The call's response metadata.
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    /// `None` once the headers have been sent.
    headers: Option<HeaderMap>,
    trailers: Option<HeaderMap>,
    /// An upload's request reader, until its handler takes it.
    upload: Option<Box<RequestReader>>,
    outbox_charge: Option<Charge>,
}

impl GrpcContext {
    /// Adds metadata to the response headers, replacing earlier values for the same keys. A streaming handler
    /// must call this before its first `await`. Keys reserved by gRPC are ignored.
    ///
    /// # Errors
    ///
    /// `INTERNAL` if the headers were already sent, or contain a key that HTTP/2 forbids. Without
    /// `plain_grpc_like_tonic`, this also fails if they would exceed 7 KiB.
    pub fn add_headers(&self, metadata: MetadataMap) -> Result<(), Status> {
        add(self.slots.lock().headers.as_mut(), metadata, "headers", self.max_headers())
    }

    /// Like [`add_headers`](Self::add_headers), but for the trailers, which are sent when the call ends.
    pub fn add_trailers(&self, metadata: MetadataMap) -> Result<(), Status> {
        add(self.slots.lock().trailers.as_mut(), metadata, "trailers", self.max_headers())
    }

    /// Whether the request arrived compressed. For an upload, this refers to the last request read.
    pub fn is_request_compressed(&self) -> bool {
        self.is_request_compressed.load(Relaxed)
    }

    /// Sets whether to compress subsequent replies. By default, they are compressed if the client itself
    /// sends gzip. Compression requires the `gzip` feature and a client that accepts gzip.
    pub fn compress_replies(&self, enabled: bool) {
        if self.can_compress {
            self.push_mark(if enabled { mark::COMPRESSED } else { mark::UNCOMPRESSED });
        }
    }

    pub(super) fn new(request: &HeaderMap, permit: Arc<Permit>, like_tonic: Option<&TonicOptions>) -> Self {
        let can_compress = compression::can_compress(request);
        let encoding = wire::compression(request);
        let slots =
            Slots { headers: Some(HeaderMap::new()), trailers: Some(HeaderMap::new()), ..Slots::default() };

        Self {
            outbox: Arc::new(Outbox::expecting(SHORT_REPLY_BYTES)),
            permit,
            can_compress,
            names_encoding: encoding.is_some(),
            compresses_by_default: can_compress && encoding.is_some_and(|name| name == compression::GZIP),
            is_request_compressed: AtomicBool::new(false),
            has_new_stream: AtomicBool::new(false),
            reply_limit_like_tonic: like_tonic.map(|tonic| tonic.max_reply_size),
            ending: OnceLock::new(),
            slots: Mutex::new(slots),
        }
    }

    /// Returns the maximum size of the response's metadata or status. There is no limit under
    /// `plain_grpc_like_tonic`, because tonic leaves this check to the client.
    pub(super) fn max_headers(&self) -> usize {
        self.reply_limit_like_tonic.map_or(MAX_HEADERS, |_| usize::MAX)
    }

    pub(super) fn set_request_compressed(&self, is_compressed: bool) {
        self.is_request_compressed.store(is_compressed, Relaxed);
    }

    pub(super) fn offer_upload(&self, reader: RequestReader) {
        self.slots.lock().upload = Some(Box::new(reader));
    }

    /// Tells the handler that its caller has stopped waiting, and discards its replies.
    pub(super) fn cancel(&self, request: &Active) {
        request.cancel();
        self.outbox.end();
        self.charge_outbox();
        self.permit.stop_counting_connection();
    }

    /// Allows a stream's headers to be sent once its handler has started. They cannot wait for the first
    /// reply, because clients block on the headers and the handler may never reply.
    pub(super) fn announce_stream(&self) {
        if self.has_new_stream.swap(false, Relaxed) {
            self.push_mark(mark::BEGIN);
        }
    }

    /// Ends the response after the replies already in the outbox. Only the first result is kept.
    pub(super) fn end(&self, ending: Result<(), Status>) {
        self.ending.get_or_init(|| ending);
        self.outbox.wake_driver();
    }

    fn push_mark(&self, mark: &str) {
        self.outbox.push_control(call_id(), mark);
    }

    pub(super) fn take_headers(&self) -> HeaderMap {
        self.slots.lock().headers.take().unwrap_or_default()
    }

    pub(super) fn take_trailers(&self) -> HeaderMap {
        self.slots.lock().trailers.take().unwrap_or_default()
    }

    /// Counts the replies in the outbox towards `max_peer_memory`.
    pub(super) fn charge_outbox(&self) {
        // Changing a charge may disconnect peers, so charges are created and dropped outside the lock.
        let swap = |charge| mem::replace(&mut self.slots.lock().outbox_charge, charge);
        while self.permit.is_metered() {
            let len = self.outbox.len();
            drop(swap(None));
            drop(swap(self.permit.charge_memory(MemoryHolder::ByStream, len)));
            // Retry if the response drained the outbox in the meantime, because this charge may have
            // overwritten a newer one.
            if self.outbox.len() >= len {
                return;
            }
        }
    }
}

impl PlainGrpcCall for GrpcContext {
    fn reply_limit_like_tonic(&self) -> Option<usize> {
        self.reply_limit_like_tonic
    }

    fn start_stream(&self) {
        self.has_new_stream.store(true, Relaxed);
    }

    fn fail(&self, status: Status) {
        self.end(Err(status));
    }

    fn take_upload(self: Arc<Self>) -> Option<PlainUpload> {
        let reader = self.slots.lock().upload.take()?;
        Some(Box::pin(try_unfold((reader, self), |(mut reader, context)| async {
            let Some((message, is_compressed)) = reader.message().await? else { return Ok(None) };
            context.set_request_compressed(is_compressed);
            Ok(Some((message, (reader, context))))
        })))
    }
}

impl_debug! { GrpcContext }

/// Returns the id of a plain gRPC call within its own session.
pub(super) fn call_id() -> MessageId {
    MessageId::new(Initiator::Client, 1)
}

/// Removes reserved keys from user metadata, because they would change the meaning of the response.
pub(super) fn remove_reserved(metadata: &mut HeaderMap) {
    for key in [
        "content-type",
        "te",
        "grpc-status",
        "grpc-message",
        "grpc-status-details-bin",
        ENCODING,
        ACCEPT_ENCODING,
    ] {
        metadata.remove(key);
    }
}

fn add(
    unsent: Option<&mut HeaderMap>,
    metadata: MetadataMap,
    part: &str,
    limit: usize,
) -> Result<(), Status> {
    let refused = |reason: &str| Status::internal(format!("could not add to the response {part}: {reason}"));
    let unsent = unsent.ok_or_else(|| refused("they have already been sent; add them earlier"))?;

    let mut all = unsent.clone();
    all.extend(metadata.into_headers());
    remove_reserved(&mut all);
    prepare_headers(&mut all).map_err(|error| refused(&error.to_string()))?;

    if wire::metadata_size(&all) > limit {
        return Err(refused(&format!(
            "the total size would exceed {limit} bytes; put long values in the reply instead"
        )));
    }

    *unsent = all;
    Ok(())
}

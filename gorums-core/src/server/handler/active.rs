//! The state of a request in progress, shared by its handler, its replier and its nested calls.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::id::MessageId;
use crate::link::channel::Channel;
use crate::link::handling::CurrentRequest;
use crate::link::pool::drain::Loss;
use crate::method::{CallType, Exchange};
use crate::server::handler::intercepted::Intercepted;
use crate::server::handler::memory::HandlerMemory;
use crate::server::handler::stream_state::StreamState;
use crate::server::session::Session;
use crate::util::cooperation::cooperate;
use crate::util::one_line::OneLine;
use crate::util::sync::Mutex;
use crate::wire::{self, CancelReason, Message};

/// A request that is being handled.
pub(crate) struct Active {
    pub(crate) session: Arc<Session>,
    pub(crate) info: RequestInfo,
    asked_for_cancellation: AtomicBool,
    /// Set if the handler was asked to stop, either because this end of the link is closing or to make room
    /// for other handlers.
    cut_short: AtomicBool,
    /// Only streaming calls use and reset this.
    pub(super) stream: StreamState,
    /// The number of nested calls that the handler has in flight.
    calls: AtomicUsize,
    /// The code of the error reply, or 0 if there was none.
    code: AtomicI32,
    pub(super) scratch: Mutex<Scratch>,
}

/// Scratch space for the layers around a handler, such as interceptors. The next request in the same
/// [`RequestSlot`] reuses it.
#[derive(Default)]
pub(super) struct Scratch {
    /// The handler's reply, until its interceptors take it.
    pub(super) outcome: Option<Result<Intercepted, Status>>,
    pub(super) progress: Progress,
    /// Reusable allocations for handlers that run inside a layer, with the outermost last.
    pub(super) spare_handlers: Vec<HandlerMemory>,
    spare_metadata: Option<Box<ReadMetadata>>,
}

/// How far an intercepted request has got.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Progress {
    #[default]
    NotStarted,
    /// The interceptors have rejected the request, so its handler must never start.
    Rejected,
    /// The handler has started, and may have changed something.
    Started,
    /// The handler has failed with an error that is not ambiguous.
    HadNoEffect,
}

/// Lazily decoded metadata, which a handler can borrow for the lifetime of its context.
#[derive(Default)]
pub(super) struct ReadMetadata {
    pub(super) of_request: MetadataMap,
    /// The session's renewed metadata, captured when the handler first accessed it.
    pub(super) of_connection: OnceLock<Option<Arc<MetadataMap>>>,
}

/// The largest metadata map that is reused for the next request. This is enough for a token and a trace
/// context.
const MAX_SPARE_METADATA_SIZE: usize = 2 << 10;

/// The rate-limiting period for warnings about dropped metadata. It is long, because a caller tends to keep
/// sending the same keys.
const METADATA_WARNING_PERIOD: Duration = Duration::from_mins(10);
/// The maximum length of the key list in a warning about dropped metadata, in bytes.
const MAX_LOGGED_KEYS: usize = 256;

/// The attributes of a request, excluding its payload.
pub(crate) struct RequestInfo {
    pub(crate) id: MessageId,
    pub(crate) turn: u64,
    pub(crate) method: &'static str,
    pub(crate) call_type: CallType,
    pub(crate) received: Instant,
    pub(crate) deadline: Option<Instant>,
    pub(crate) metadata: Metadata,
    /// The encoded size on a node stream, in bytes, or 0 for a plain gRPC call.
    pub(crate) size: usize,
}

/// A request's metadata. It is decoded lazily, because few handlers read it.
pub(crate) enum Metadata {
    None,
    /// Still encoded inside the received message.
    Encoded(Bytes),
    /// Supplied by an in-process caller.
    Local(Arc<MetadataMap>),
    /// The headers of a plain gRPC call, which are stored in its session.
    #[cfg(feature = "grpc")]
    OfConnection,
}

impl Active {
    /// Overwrites `map` with the request's metadata.
    fn copy_metadata_to(&self, map: &mut MetadataMap) {
        *map = match &self.info.metadata {
            Metadata::None => return map.clear(),
            Metadata::Encoded(message) => {
                let invalid_keys = Message::read_metadata(message, self.session.binary_values(), map);
                if !invalid_keys.is_empty() {
                    self.warn_about_lost_metadata(&invalid_keys);
                }
                return;
            }
            Metadata::Local(metadata) => MetadataMap::clone(metadata),
            #[cfg(feature = "grpc")]
            Metadata::OfConnection => self.session.peer.metadata.clone(),
        };

        // This key is reserved for the deadline.
        map.remove(wire::TIMEOUT);
    }

    /// Logs the keys of entries that a Go caller can send but a [`MetadataMap`] cannot hold. Values are not
    /// logged, because they may be secrets.
    #[cold]
    fn warn_about_lost_metadata(&self, keys: &[&[u8]]) {
        let channel = &self.session.channel;
        if let Some(suppressed) =
            channel.pool().metadata_warnings.admit(Instant::now(), METADATA_WARNING_PERIOD)
        {
            let keys = keys.join(&b", "[..]);
            let keys = String::from_utf8_lossy(&keys);
            tracing::warn!(
                peer = %channel.address(),
                method = self.info.method,
                keys = %OneLine(wire::shorten(&keys, MAX_LOGGED_KEYS)),
                suppressed,
                "omitted metadata that HTTP does not allow: use letters, digits and `-_.` in keys, and \
                 put binary values under keys that end in `-bin`"
            );
        }
    }

    /// Decodes the metadata, reusing an earlier request's map if possible.
    #[expect(clippy::unnecessary_box_returns, reason = "the box is used again, too")]
    pub(super) fn read_metadata(&self) -> Box<ReadMetadata> {
        let mut metadata = self.scratch.lock().spare_metadata.take().unwrap_or_default();
        self.copy_metadata_to(&mut metadata.of_request);
        metadata
    }

    /// Saves a metadata map for the next request to reuse.
    #[inline(never)]
    pub(super) fn recycle_metadata(&self, mut metadata: Box<ReadMetadata>) {
        metadata.of_connection.take();
        if wire::metadata_size(metadata.of_request.as_ref()) <= MAX_SPARE_METADATA_SIZE {
            self.scratch.lock().spare_metadata = Some(metadata);
        }
    }

    /// Lets the next request from the same sender start.
    #[inline]
    pub(crate) fn release(&self) {
        self.session.pass(self.info.turn);
    }

    /// Whether the request is for a stream of replies.
    pub(crate) fn is_streaming(&self) -> bool {
        self.info.call_type.exchange() == Exchange::ReplyStream
    }

    /// Returns the maximum reply length that fits within the message size limit.
    pub(super) fn max_reply_len(&self) -> usize {
        self.session.max_message_size.saturating_sub(wire::overhead(self.info.method))
    }

    /// Whether the caller has cancelled the request.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.session.cancellations.is_cancelled(self.info.id, self.info.turn)
    }

    /// Tells the handler to stop, as if the caller had cancelled the request.
    pub(crate) fn cancel(&self) {
        self.cancellation().cancel();
        self.session.cancellations.record_cancellation();
    }

    pub(super) fn is_expired(&self) -> bool {
        self.info.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Resolves at the deadline, even if a busy handler exhausts its task's Tokio budget on every poll.
    pub(crate) async fn expired(&self) {
        match self.info.deadline {
            Some(deadline) => unconstrained(sleep_until(deadline)).await,
            None => pending().await,
        }
    }

    /// For a streaming request, resolves when this end of the link starts closing, because its handler may
    /// otherwise run forever and block shutdown. Never resolves for other requests or under
    /// `plain_grpc_like_tonic`, where handlers are given time to finish.
    pub(crate) fn cut_short(&self) -> impl Future<Output = ()> {
        self.cut_short_after(Duration::ZERO)
    }

    /// Like [`cut_short`](Self::cut_short), but resolves `grace` later.
    pub(super) async fn cut_short_after(&self, grace: Duration) {
        if !self.is_streaming() || self.session.is_like_tonic() {
            return pending().await;
        }

        self.session.closing(self.info.turn).cancelled().await;
        if !grace.is_zero() {
            // Boxed, so that the futures of waiting handlers do not reserve space for a timer.
            Box::pin(sleep(grace)).await;
        }
        self.cut_short.store(true, Relaxed);
    }

    /// Resolves when `cancellation` is cancelled, the deadline passes, the request is cut short, or the sender of
    /// its replies fails.
    pub(super) async fn interrupted(&self, cancellation: &CancellationToken) {
        let expired = pin!(self.expired());
        // Boxed, so that the futures of other handlers do not reserve space for it.
        let ended = self.is_streaming().then(|| {
            Box::pin(async { _ = select(pin!(self.cut_short()), pin!(self.stream.sender_failed())).await })
        });
        let cut_short = ended.map_or(Either::Left(pending()), Either::Right);

        // Unlike `select!`, this polls its futures even when the task has exhausted its budget.
        cancellation.run_until_cancelled(select(expired, cut_short)).await;
        cooperate().await;
    }

    /// Ends a streaming call with an error, and tells its handler to return.
    pub(crate) fn end_stream_with(&self, status: &Status) {
        self.cut_short.store(true, Relaxed);
        self.session.cancellations.cancel(self.info.id, CancelReason::Abandoned);
        self.session.reply_status(self.info.id, self.info.method, status);
    }

    /// Whether the handler was asked to stop early, so that its reply stream is incomplete regardless of what
    /// it returns. The caller detects this when the link closes.
    pub(crate) fn is_cut_short(&self) -> bool {
        self.cut_short.load(Relaxed)
    }

    /// Records that the handler is being dropped before it has returned. A reply stream whose deadline has not
    /// passed yet has outlasted the drain, so it is open-ended, and no stop could have let it finish.
    #[cold]
    pub(crate) fn record_dropped_handler(&self) {
        if !self.is_streaming() || self.is_expired() {
            self.session.channel.pool().record_loss(Loss::Handler, 1);
        }
    }

    pub(crate) fn set_code(&self, code: Code) {
        self.code.store(code as i32, Relaxed);
    }

    /// Returns the handler's status code.
    pub(crate) fn code(&self) -> Code {
        Code::from_i32(self.code.load(Relaxed))
    }

    fn forget_cancellation(&mut self) {
        if std::mem::take(self.asked_for_cancellation.get_mut()) {
            self.session.cancellations.remove(self.info.id, self.info.turn);
        }
    }
}

impl CurrentRequest for Active {
    #[cfg(feature = "testing")]
    fn id(&self) -> crate::probe::RequestId {
        self.channel().tag.request(self.info.id)
    }

    fn method(&self) -> &'static str {
        self.info.method
    }

    fn is_one_way(&self) -> bool {
        self.info.call_type.is_one_way()
    }

    fn deadline(&self) -> Option<Instant> {
        self.info.deadline
    }

    fn metadata(&self) -> Option<MetadataMap> {
        (!matches!(self.info.metadata, Metadata::None)).then(|| {
            let mut metadata = MetadataMap::new();
            self.copy_metadata_to(&mut metadata);
            metadata
        })
    }

    fn channel(&self) -> &Arc<Channel> {
        &self.session.channel
    }

    fn holds_turn(&self) -> bool {
        self.session.turn() == self.info.turn
    }

    fn cancellation(&self) -> CancellationToken {
        self.asked_for_cancellation.store(true, Relaxed);
        self.session.cancellations.token(self.info.id, self.info.turn)
    }

    fn on_nested_call_start(&self) {
        if self.calls.fetch_add(1, Relaxed) == 0 {
            self.session.begin_nested_wait();
        }
    }

    fn on_nested_call_end(&self) {
        if self.calls.fetch_sub(1, Relaxed) == 1 {
            self.session.end_nested_wait();
        }
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.forget_cancellation();
    }
}

/// A reusable allocation for a stream's requests. Most requests are handled one at a time, so they can share
/// it.
#[derive(Default)]
pub(crate) struct RequestSlot(Option<Arc<Active>>);

impl RequestSlot {
    /// Starts a request, reusing the previous allocation if possible. Must be followed by [`end`](Self::end).
    #[inline(always)]
    pub(crate) fn start(&mut self, session: &Arc<Session>, info: RequestInfo) -> Arc<Active> {
        if let Some(mut last) = self.0.take()
            && let Some(active) = Arc::get_mut(&mut last)
        {
            active.info = info;
            *active.code.get_mut() = 0;
            *active.cut_short.get_mut() = false;
            active.scratch.get_mut().progress = Progress::NotStarted;
            if active.is_streaming() {
                active.stream = StreamState::default();
            }
            return last;
        }

        Arc::new(Active {
            session: session.clone(),
            info,
            asked_for_cancellation: AtomicBool::new(false),
            cut_short: AtomicBool::new(false),
            stream: StreamState::default(),
            calls: AtomicUsize::new(0),
            code: AtomicI32::new(0),
            scratch: Mutex::default(),
        })
    }

    /// Reclaims a request's allocation, unless the request is still in use elsewhere.
    #[inline(always)]
    pub(crate) fn end(&mut self, mut request: Arc<Active>) {
        if let Some(active) = Arc::get_mut(&mut request) {
            active.forget_cancellation();
            active.info.metadata = Metadata::None;
            self.0 = Some(request);
        }
    }
}

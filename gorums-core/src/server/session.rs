//! State shared by a stream's handlers: the current turn, handler counts, and the outbox for replies.

pub(crate) mod cancellations;
pub(crate) mod delay;
pub(crate) mod drain;
mod peer;
pub(crate) mod source;

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU64, AtomicUsize,
    Ordering::{AcqRel, Acquire, Relaxed, SeqCst},
};
use std::task::Waker;

use bytes::BytesMut;
use futures_util::task::AtomicWaker;
use http::HeaderMap;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::Status;
use tonic::metadata::MetadataMap;

pub(crate) use self::peer::Peer;
#[cfg(feature = "grpc")]
pub(crate) use self::peer::{PlainGrpcCall, PlainUpload};
use crate::error::{effect, for_remote_caller};
use crate::id::MessageId;
use crate::link::channel::Channel;
use crate::link::outbox::{Outbox, ReplyKind};
use crate::link::pool::drain::Loss;
use crate::link::router::serving::MAX_REPLY_BYTES;
use crate::method::{CallType, Exchange};
use crate::peer::access::Permit;
use crate::server::peers::registry::Registry;
use crate::server::session::cancellations::Cancellations;
use crate::server::session::delay::Delay;
use crate::server::session::drain::SessionDrain;
use crate::server::session::source::RequestSource;
use crate::server::tasks::{Counted, Tasks};
use crate::transport::announces;
use crate::util::sync::Mutex;
use crate::util::task::Task;
use crate::wire::{self, BinaryValues, LoadReport};

/// Handlers that are waiting for nested calls do not count towards the handler limit. The total, including
/// those handlers, is capped at this multiple of the limit.
const MAX_NESTED: usize = 16;
/// How many bytes of a stream's requests may wait for a `max_concurrent_handlers` slot without counting as
/// running handlers. The value equals the minimum request credit, so this exemption at most doubles the
/// memory used by a stream's waiting requests.
const MAX_UNCOUNTED_BYTES: u32 = 4 << 20;

/// The state of a stream that its handlers share.
pub(crate) struct Session {
    pub(crate) peer: Peer,
    /// Copied from the options, because it is read for every request.
    pub(crate) handler_limit: usize,
    /// The maximum message size. This end assumes that the peer uses the same limit.
    pub(crate) max_message_size: usize,
    /// No request starts while the outbox holds at least this many bytes. For the local node, the outbox must
    /// be completely empty: it holds only control messages, and one of them may cancel a request that has
    /// already been reported as not run.
    outbox_limit: usize,
    /// Carries callbacks to the caller.
    pub(crate) channel: Arc<Channel>,
    /// Carries replies to the caller, until the stream ends.
    pub(crate) outbox: Arc<Outbox>,
    /// The server's tasks.
    pub(crate) tasks: Tasks,
    /// The peers and clients that are connected to this process.
    registry: Option<Arc<Registry>>,
    /// Set if a stopping system must wait for these handlers separately, because they do not run in its
    /// server's tasks.
    pub(crate) drain: Option<Arc<SessionDrain>>,
    /// Replaces the peer's original metadata. Set when the local node's configuration is given new metadata.
    pub(crate) renewed_metadata: Mutex<Option<Arc<MetadataMap>>>,
    /// The turn number of the request that is allowed to start.
    turn: AtomicU64,
    running: AtomicUsize,
    /// The number of running streaming handlers.
    streaming: AtomicUsize,
    /// The number of handlers that are waiting for nested calls.
    waiting: AtomicUsize,
    /// The unused part of [`MAX_UNCOUNTED_BYTES`].
    uncounted_bytes: Semaphore,
    /// The number of requests that have spent half their timeout waiting for `max_concurrent_handlers`.
    long_waits_for_limit: AtomicUsize,
    /// The limit that most recently caused a long wait.
    last_reached_limit: Mutex<Option<Delay>>,
    /// Whether a remote caller wants to be notified when a streaming call ends.
    supports_end: AtomicBool,
    /// Whether the caller accepts replies without method names.
    supports_short: AtomicBool,
    /// Whether the caller understands load reports.
    supports_load: AtomicBool,
    /// Whether the caller sends binary metadata without encoding it.
    sends_raw_binary: AtomicBool,
    is_closed: AtomicBool,
    /// Set while the dispatcher is starting requests. The dispatcher rechecks the turn when it clears this
    /// flag.
    starting: AtomicBool,
    pub(crate) cancellations: Cancellations,
    /// Wakes the task that starts the remaining requests after the stream has ended.
    finisher: AtomicWaker,
}

impl Session {
    pub(crate) fn new(
        source: RequestSource<'_>,
        channel: Arc<Channel>,
        outbox: Arc<Outbox>,
        tasks: Tasks,
        registry: Option<Arc<Registry>>,
    ) -> Arc<Self> {
        let of_channel = &channel.pool().options().transport;
        let limits = source.server_limits().unwrap_or(of_channel);
        let default_limit = if channel.is_local() { of_channel } else { limits }.max_message_size;
        let (peer, drain) = source.into_parts(&channel);

        Arc::new(Self {
            max_message_size: peer.reply_limit_like_tonic().unwrap_or(default_limit),
            supports_end: AtomicBool::new(false),
            supports_short: AtomicBool::new(false),
            supports_load: AtomicBool::new(channel.is_local()),
            sends_raw_binary: AtomicBool::new(false),
            handler_limit: limits.max_concurrent_requests,
            outbox_limit: if channel.is_local() { 1 } else { MAX_REPLY_BYTES },
            drain: drain.and_then(|drain| drain.join(channel.pool(), &outbox)),
            renewed_metadata: Mutex::default(),
            peer,
            channel,
            outbox,
            tasks,
            registry,
            turn: AtomicU64::new(0),
            running: AtomicUsize::new(0),
            streaming: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            uncounted_bytes: Semaphore::new(MAX_UNCOUNTED_BYTES as usize),
            long_waits_for_limit: AtomicUsize::new(0),
            last_reached_limit: Mutex::default(),
            is_closed: AtomicBool::new(false),
            starting: AtomicBool::new(false),
            cancellations: Cancellations::default(),
            finisher: AtomicWaker::new(),
        })
    }

    pub(crate) fn apply_peer_headers(&self, headers: &HeaderMap) {
        self.supports_end.store(announces(headers, wire::FEATURE_END), Relaxed);
        self.supports_short.store(announces(headers, wire::FEATURE_SHORT), Relaxed);
        self.supports_load.store(announces(headers, wire::FEATURE_BACKLOG), Relaxed);

        let is_client = self.channel.pool().is_inbound();
        let binary =
            if is_client { BinaryValues::of_client(headers) } else { BinaryValues::of_server(headers) };
        self.sends_raw_binary.store(binary == BinaryValues::Raw, Relaxed);
    }

    /// Returns how the caller writes binary metadata.
    pub(crate) fn binary_values(&self) -> BinaryValues {
        if self.sends_raw_binary.load(Relaxed) { BinaryValues::Raw } else { BinaryValues::Base64 }
    }

    /// Whether the peer's permit was revoked, in which case none of its requests may start.
    pub(crate) fn is_revoked(&self) -> bool {
        self.peer.permit.as_deref().is_some_and(Permit::is_revoked)
    }

    pub(crate) fn registry(&self) -> Option<&Registry> {
        self.registry.as_deref()
    }

    /// Returns the drain that waits for the request with this turn, if any.
    fn drain_for(&self, turn: u64) -> Option<&SessionDrain> {
        self.drain.as_deref().filter(|drain| !drain.is_late(turn))
    }

    /// Returns a token that makes a stopping system wait for the request with this turn, until the token is
    /// dropped.
    #[inline]
    pub(crate) fn drain_token(&self, turn: u64) -> Option<TaskTrackerToken> {
        self.drain_for(turn).map(SessionDrain::token)
    }

    /// Returns a token that is cancelled when shutdown starts waiting for the request with this turn.
    pub(crate) fn closing(&self, turn: u64) -> &CancellationToken {
        self.drain_for(turn).map_or(self.channel.pool().closing(), SessionDrain::closing)
    }

    /// Spawns detached work on behalf of the request with this turn.
    pub(crate) fn detach(&self, turn: u64, work: Task) -> JoinHandle<()> {
        let token = self.drain_token(turn);
        let unfinished =
            DropGuard::new(self.channel.pool().clone(), |pool| pool.record_loss(Loss::Handler, 1));

        let work = async move {
            work.await;
            DropGuard::dismiss(unfinished);
            drop(token);
        };
        self.tasks.spawn(Counted::Detached, Box::pin(work))
    }

    /// Records that an accepted request will never reach its handler. Unless it is one-way, its call fails, so
    /// a stop does not have to report it.
    #[cold]
    pub(crate) fn record_unhandled(&self, call_type: CallType) {
        if call_type.is_one_way() {
            self.channel.pool().record_loss(Loss::Handler, 1);
        }
    }

    /// Whether the caller is in this process.
    #[inline]
    pub(crate) fn is_local(&self) -> bool {
        self.channel.is_local()
    }

    /// Whether the caller is a plain gRPC client.
    #[cfg_attr(
        not(feature = "grpc"),
        expect(clippy::unused_self, reason = "there are none without the feature")
    )]
    pub(crate) fn is_plain_grpc(&self) -> bool {
        #[cfg(feature = "grpc")]
        return self.peer.grpc.is_some();
        #[cfg(not(feature = "grpc"))]
        false
    }

    /// Whether the caller is a plain gRPC client and the server uses `plain_grpc_like_tonic`.
    #[inline]
    pub(crate) fn is_like_tonic(&self) -> bool {
        self.peer.reply_limit_like_tonic().is_some()
    }

    pub(crate) fn turn(&self) -> u64 {
        self.turn.load(SeqCst)
    }

    /// Releases `turn`, so that the next request can start.
    #[inline]
    pub(crate) fn pass(&self, turn: u64) {
        let has_advanced = self.turn.compare_exchange(turn, turn + 1, SeqCst, Relaxed).is_ok();
        if has_advanced && !self.starting.load(SeqCst) {
            self.wake();
        }
    }

    /// Sets whether the dispatcher is starting requests. While it is, releasing a turn does not need to wake
    /// it.
    pub(crate) fn set_starting(&self, starting: bool) {
        self.starting.store(starting, SeqCst);
    }

    fn wake(&self) {
        self.outbox.wake_driver();
        if self.is_closed() {
            self.finisher.wake();
        }
    }

    pub(crate) fn park(&self, waker: &Waker) {
        self.finisher.register(waker);
    }

    /// Returns the number of handlers that are running in worker tasks.
    pub(crate) fn running(&self) -> usize {
        self.running.load(Acquire)
    }

    /// Returns whether a handler is running in a worker task, other than those of reply streams.
    pub(crate) fn has_unary_handler(&self) -> bool {
        self.running() > self.streaming.load(Relaxed)
    }

    /// Returns how many running handlers may soon add replies to the outbox. Streaming handlers are often
    /// idle, so they count only if the outbox already holds a streamed reply.
    pub(crate) fn handlers_that_may_reply(&self) -> usize {
        let idle = if self.outbox.has_streamed_reply() { 0 } else { self.streaming.load(Relaxed) };
        self.running().saturating_sub(idle)
    }

    /// Whether another handler may start. Handlers that are waiting for nested calls are exempt, up to
    /// [`MAX_NESTED`] times the limit.
    pub(crate) fn has_room_for_handler(&self) -> bool {
        let running = self.running();
        let limit = self.handler_limit;
        if running < limit {
            return true;
        }

        let counted = running.saturating_sub(self.waiting.load(Acquire));
        counted < limit && running < limit.saturating_mul(MAX_NESTED)
    }

    /// Records that a handler is waiting for a nested call, which makes room for another handler.
    pub(crate) fn begin_nested_wait(&self) {
        self.waiting.fetch_add(1, AcqRel);
        if self.running() >= self.handler_limit {
            self.wake();
        }
    }

    /// Records that a handler has stopped waiting for nested calls.
    pub(crate) fn end_nested_wait(&self) {
        let before = self.waiting.fetch_sub(1, AcqRel);
        debug_assert!(before > 0, "no handler was waiting");
    }

    /// Waits for room to exempt a request of this size from the handler limit. Returns `None` if the request
    /// is too large to ever be exempt.
    pub(crate) async fn reserve_uncounted_bytes(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        let bytes = u32::try_from(bytes).ok().filter(|bytes| *bytes <= MAX_UNCOUNTED_BYTES)?;
        self.uncounted_bytes.acquire_many(bytes).await.ok()
    }

    /// Reports to the caller that a request is waiting for `limit`, until the returned guard is dropped.
    pub(crate) fn report_long_wait(&self, limit: Delay) -> impl Drop {
        *self.last_reached_limit.lock() = Some(limit);
        self.long_waits_for_limit.fetch_add(1, AcqRel);
        self.wake();

        DropGuard::new(self, |session| {
            session.long_waits_for_limit.fetch_sub(1, AcqRel);
            session.wake();
        })
    }

    pub(crate) fn has_long_wait_for_limit(&self) -> bool {
        self.long_waits_for_limit.load(Acquire) > 0
    }

    pub(crate) fn delay_by_limit(&self) -> Option<Delay> {
        if self.has_long_wait_for_limit() { *self.last_reached_limit.lock() } else { None }
    }

    /// Counts a handler as running, because it did not finish on its first poll.
    pub(crate) fn handler_begins(&self, call_type: CallType) {
        if call_type.exchange() == Exchange::ReplyStream {
            self.streaming.fetch_add(1, Relaxed);
        }
        self.running.fetch_add(1, AcqRel);
        self.tasks.count_up(Counted::Handler);
    }

    pub(crate) fn handler_ends(&self, call_type: CallType) {
        if call_type.exchange() == Exchange::ReplyStream {
            self.streaming.fetch_sub(1, Relaxed);
        }
        self.tasks.count_down(Counted::Handler);
        let before = self.running.fetch_sub(1, AcqRel);
        debug_assert!(before > 0, "no handler was running");
        self.wake();
    }

    /// Marks the stream as ended, and cancels its handlers. Their replies can no longer be delivered.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.cancellations.cancel_all();
        self.wake();
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Whether the outbox has enough room for another request to start.
    pub(crate) fn has_room_in_outbox(&self) -> bool {
        self.outbox.len() < self.outbox_limit
    }

    /// Whether the caller has stopped reading, so the outbox is too full to accept rejections or load
    /// reports.
    pub(crate) fn is_congested(&self) -> bool {
        self.outbox.len() >= MAX_REPLY_BYTES
    }

    /// Sends a reply to a remote caller. `encode` must write `len` bytes. Returns `false` if the caller has
    /// disconnected.
    #[inline]
    pub(crate) fn reply(
        &self,
        id: MessageId,
        method: &str,
        kind: ReplyKind,
        len: usize,
        encode: impl FnOnce(&mut BytesMut),
    ) -> bool {
        let method = if self.supports_short.load(Relaxed) { "" } else { method };
        let outline = wire::Outline::reply(id.to_wire(), method);
        self.outbox.push_reply(kind, |buf| wire::encode(buf, &outline, len, encode));
        !self.is_closed()
    }

    /// Sends an error reply.
    pub(crate) fn reply_status(&self, id: MessageId, method: &str, status: &Status) {
        #[cfg(feature = "grpc")]
        if let Some(grpc) = &self.peer.grpc {
            let status = for_remote_caller(status).into_owned();
            return grpc.fail(if self.is_like_tonic() { effect::as_from_tonic(status) } else { status });
        }

        if self.is_local() {
            let copy = || effect::for_local_caller(status);
            self.channel.deliver_status(id, method, status.code(), copy, Instant::now());
        } else {
            let status = for_remote_caller(status);
            self.outbox
                .push_reply(ReplyKind::Final, |buf| wire::encode_status(buf, id.to_wire(), method, &status));
        }
    }

    /// Whether the caller is still connected and understands load reports.
    pub(crate) fn supports_reports(&self) -> bool {
        self.supports_load.load(Relaxed) && !self.is_closed()
    }

    pub(crate) fn report(&self, report: &LoadReport) {
        let id = MessageId::new(self.channel.pool().pending().initiator(), 0);
        self.outbox.push(|buf| report.write(id.to_wire(), buf));
    }

    /// Notifies the caller that a streaming call has ended successfully, if the caller supports this.
    pub(crate) fn reply_end(&self, id: MessageId, method: &str) {
        if self.is_local() || self.supports_end.load(Relaxed) {
            self.reply_status(id, method, &Status::ok(""));
        }
    }
}

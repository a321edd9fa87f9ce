//! A channel: the request queue, uploads and streams for one order key of a node.
//!
//! Callers push requests onto the [queue](crate::link::queue), which always has room for requests held by a
//! live call. The current stream's driver dequeues and writes them. The queue's lock is held only briefly,
//! and no other lock is taken and no waker runs while it is held (I4).
//!
//! The channel for key 0 is the *main* channel. Its stream also carries callbacks.

mod backlog;
mod closing;
mod connectivity;
mod drops;
mod load;
mod rejections;
mod renewal;
mod requests;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::closing::{KeepOpenGuard, NEVER};
use self::drops::DropLog;
use self::load::ReportedLoad;
pub(crate) use self::load::quorum_load;
use crate::id::NodeId;
use crate::link::endpoint::roster::{Roster, TargetChannel};
use crate::link::endpoint::state::Connectivity;
use crate::link::endpoint::stats::{Counters, NodeStats};
use crate::link::endpoint::{Endpoint, SharedQueue};
use crate::link::ids::{Epoch, Ordinal};
use crate::link::outbox::Outbox;
use crate::link::pool::{MetadataSnapshot, Pool};
use crate::link::queue::Queue;
use crate::link::queue::SpareBuffer;
use crate::link::uploads::Uploads;
use crate::util::sync::{CachePadded, Mutex};
use crate::util::task::wake;

pub(crate) struct Channel {
    pool: Arc<Pool>,
    endpoint: Arc<Endpoint>,
    order_key: u8,
    /// The number that identifies this channel within its pool.
    ordinal: Ordinal,
    /// Whether the channel leads to this process's own handlers, bypassing the network.
    is_local: bool,
    created: Instant,
    /// The cached list of targets for calls that use only this channel.
    single_node_roster: OnceLock<Arc<Roster>>,
    queue: SharedQueue,
    pub(crate) spare_buffer: SpareBuffer,
    drop_log: DropLog,
    /// The earliest time for the next warning about a rejected one-way message, in milliseconds since
    /// `created`.
    next_refusal_warning: AtomicU64,
    /// The outboxes of the current stream, and of retired streams that have not ended yet.
    stream_outboxes: Mutex<SmallVec<Arc<Outbox>, 2>>,
    next_epoch: AtomicU32,
    uploads: Uploads,
    liveness: Liveness,
    reported_load: ReportedLoad,
    closed_at: OnceLock<Instant>,
    /// The number of [`KeepOpenGuard`]s that keep the stream open even after the channel is closed.
    keep_open_guard_count: AtomicUsize,
    #[cfg(feature = "testing")]
    pub(crate) tag: crate::probe::ChannelTag,
}

/// Tracks whether the channel has a stream, and whether it needs one.
#[derive(Default)]
struct Liveness {
    connectivity: Mutex<Connectivity>,
    /// A copy of `connectivity` as a [`NodeState`](crate::NodeState), which calls can read without a lock. 0
    /// is `Idle`.
    state: AtomicU8,
    /// When data last arrived from the node, in milliseconds since the channel was created.
    last_received_millis: AtomicU64,
    /// Whether the channel should connect even if its queue is empty.
    is_connection_requested: AtomicBool,
    /// Whether a dial has started since the channel last opened a stream.
    is_connecting: AtomicBool,
    /// Whether the dialler should skip its back-off and reconnect immediately.
    is_redial_requested: AtomicBool,
    /// Notified when a call needs this channel while it has no stream. The main channel uses the endpoint's
    /// `demand` instead.
    demand: Notify,
    /// The metadata that the node rejected, if that rejection is why the channel has no stream.
    refused_metadata: Mutex<Option<MetadataSnapshot>>,
}

impl Channel {
    /// Creates the main channel (order key 0) to a node in another process.
    pub(crate) fn new(pool: Arc<Pool>, id: NodeId, address: Arc<str>) -> Arc<Self> {
        Arc::new(Self::from_endpoint(pool, Endpoint::new(id, address), 0, false))
    }

    /// Creates the main channel to the local node.
    pub(crate) fn local(pool: Arc<Pool>, id: NodeId, address: Arc<str>) -> Arc<Self> {
        Arc::new(Self::from_endpoint(pool, Endpoint::new(id, address), 0, true))
    }

    /// Creates a channel to the same node for another order key.
    pub(crate) fn new_for_order_key(&self, key: u8) -> Arc<Self> {
        Arc::new(Self::from_endpoint(self.pool.clone(), self.endpoint.clone(), key, self.is_local))
    }

    fn from_endpoint(pool: Arc<Pool>, endpoint: Arc<Endpoint>, order_key: u8, is_local: bool) -> Self {
        let short_pauses = pool.options().short_pauses;
        let queue_limit = pool.options().queue_limit;
        let queue = Queue::new(queue_limit).with_short_pauses(short_pauses);
        let queue = Arc::new(CachePadded(Mutex::new(queue)));

        let ordinal = pool.next_ordinal();
        endpoint.register_channel(order_key, ordinal, queue.clone());

        Self {
            pool,
            endpoint,
            order_key,
            ordinal,
            is_local,
            created: Instant::now(),
            single_node_roster: OnceLock::new(),
            queue,
            spare_buffer: SpareBuffer::default(),
            drop_log: DropLog::default(),
            next_refusal_warning: AtomicU64::new(0),
            stream_outboxes: Mutex::default(),
            next_epoch: AtomicU32::new(1),
            uploads: Uploads::new(short_pauses, queue_limit),
            liveness: Liveness::default(),
            reported_load: ReportedLoad::default(),
            closed_at: OnceLock::new(),
            keep_open_guard_count: AtomicUsize::new(0),
            #[cfg(feature = "testing")]
            tag: crate::probe::ChannelTag::unique(),
        }
    }

    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    pub(crate) fn endpoint(&self) -> &Arc<Endpoint> {
        &self.endpoint
    }

    pub(crate) fn id(&self) -> NodeId {
        self.endpoint.id
    }

    pub(crate) fn address(&self) -> &Arc<str> {
        &self.endpoint.address
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.endpoint.counters
    }

    pub(crate) fn uploads(&self) -> &Uploads {
        &self.uploads
    }

    pub(crate) fn order_key(&self) -> u8 {
        self.order_key
    }

    pub(crate) fn is_main(&self) -> bool {
        self.order_key == 0
    }

    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    pub(crate) fn ordinal(&self) -> Ordinal {
        self.ordinal
    }

    pub(crate) fn as_target_channel(&self) -> TargetChannel {
        TargetChannel { ordinal: self.ordinal, endpoint: self.endpoint.clone() }
    }

    pub(crate) fn roster(&self) -> &Arc<Roster> {
        self.single_node_roster.get_or_init(|| Roster::new(vec![self.as_target_channel()]))
    }

    /// Returns a snapshot of the node's counters. This scans all in-flight calls.
    pub(crate) fn stats(&self) -> NodeStats {
        let calls_by_channel = self.pool.pending().unanswered_calls_by_channel();
        let pending_calls = self.endpoint.unanswered_call_count(&calls_by_channel);
        self.endpoint.stats(pending_calls)
    }

    /// Registers a stream that the peer has accepted, marks the channel as connected, and returns the
    /// stream's outbox.
    pub(crate) fn open_stream(&self) -> Arc<Outbox> {
        let epoch = Epoch(self.next_epoch.fetch_add(1, Relaxed));
        let outbox = Arc::new(Outbox::new(epoch));
        self.stream_outboxes.lock().push(outbox.clone());
        self.mark_connected();
        outbox
    }

    pub(crate) fn end_stream(&self, outbox: &Outbox) {
        outbox.end();
        self.stream_outboxes.lock().retain(|other| other.epoch() != outbox.epoch());

        let is_last = self.stream_outboxes.lock().is_empty();
        for id in self.uploads.end_stream(outbox, is_last) {
            self.withdraw_or_cancel(id, None);
        }
    }

    /// Frees spare memory and removes expired stragglers. Returns whether any remaining work may expire
    /// later.
    pub(crate) fn trim(self: &Arc<Self>) -> bool {
        self.spare_buffer.trim();
        let now = Instant::now();
        self.change_queue(now, Queue::trim);
        let has_uploads = self.uploads.drop_expired();

        let mut ledger = self.endpoint.ledger();
        ledger.expire(now);
        has_uploads || ledger.has_deadlines()
    }

    fn stream_outboxes(&self) -> impl Iterator<Item = Arc<Outbox>> + use<> {
        self.stream_outboxes.lock().clone().into_iter()
    }

    /// Wakes the tasks that serve this channel, so that they notice a state change.
    fn wake_tasks(&self) {
        wake(self.with_queue(Queue::take_driver_waker));
        self.stream_outboxes().for_each(|stream| stream.wake_driver());
    }

    fn poll_queue_until(&self, cx: &mut Context<'_>, ready: impl FnOnce(&Queue) -> bool) -> Poll<()> {
        let mut queue = self.queue.lock();
        if ready(&queue) {
            return Poll::Ready(());
        }
        queue.park(cx.waker());
        Poll::Pending
    }

    #[inline]
    pub(crate) fn with_queue<T>(&self, access: impl FnOnce(&mut Queue) -> T) -> T {
        access(&mut self.queue.lock())
    }
}

#[cfg(feature = "metrics-0-25")]
impl Drop for Channel {
    /// Publishes the node's final counters, so that the counts since the last periodic update are not lost.
    fn drop(&mut self) {
        if let Some(metrics) = self.pool.metrics() {
            metrics.remove_node(self.ordinal);
        }
    }
}

impl_debug! { Channel, |channel| endpoint = channel.endpoint, key = channel.order_key }

//! The path to one node: the state that the handles of the node share with the task that owns its connection.
//!
//! Callers put requests into the [queue], which always has room for requests that a live call holds. One task, the
//! [driver], takes them out and writes them. It runs over a connection that this process dialled ([outbound]), over one
//! that it accepted, or within the process. The lock on the queue is held for a few statements only. No other lock is
//! taken and no waker runs while it is held (I4).
//!
//! Requests with an order key other than 0 take another channel to the same node. That channel has its own stream over
//! the same connection.

pub(crate) mod batch;
mod delay;
pub(crate) mod driver;
mod drops;
mod lagging;
pub(crate) mod loopback;
pub(crate) mod network;
pub(crate) mod outbound;
pub(crate) mod queue;
pub(crate) mod redial;
mod resend;

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use http::HeaderValue;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::codec::payload::Payload;
use crate::error::{Fault, NodeErrorKind, Source};
use crate::id::{MessageId, NodeId};
use crate::link::channel::drops::DropLog;
use crate::link::channel::queue::{Awaits, Holder, Leave, Left, Outgoing, Push, Queue};
use crate::link::node::NodeState;
use crate::link::pool::Pool;
use crate::link::router::entry::Incoming;
use crate::link::router::pending::Late;
use crate::link::stats::{Counters, NodeStats};
use crate::sync::{CachePadded, Mutex};
use crate::transport::Streams;
use crate::wire;

/// A day: what counts as never.
const NEVER: Duration = Duration::from_secs(24 * 3600);

/// Calls do without a node that lags only as long as they have heard of the others within this time.
const JUST_NOW: Duration = Duration::from_millis(50);
/// When a node was heard is noted once in so many milliseconds.
const HEARD_EVERY: u64 = 10;

/// The state of the connection.
#[derive(Clone, Debug)]
pub(crate) enum Connectivity {
    /// No connection was requested yet, or it is being dialled.
    Waiting,
    Up,
    /// There is a connection, but the node does not keep up with the requests.
    Lagging,
    /// The last dial failed, or the connection broke.
    Down(Source),
    /// There will be no connection any more.
    Closed,
}

/// Runs the handlers of this process for the requests of a channel.
pub(crate) type HandlesHere = Arc<dyn Fn(Arc<Channel>) -> BoxFuture<'static, ()> + Send + Sync>;

pub(crate) struct Channel {
    id: NodeId,
    address: Arc<str>,
    /// Numbers the channels of a pool, so that calls need not compare ids.
    ordinal: u32,
    /// A random number that only this end and the node know.
    name: u128,
    pool: Arc<Pool>,
    /// The counters of the node, shared by the channels for all order keys.
    counters: Arc<CachePadded<Counters>>,
    queue: CachePadded<Mutex<Queue>>,
    /// The size of the replies in the queue, in bytes. Read for every request that is started.
    reply_bytes: CachePadded<AtomicUsize>,
    /// Notified when there may be room for replies in the queue.
    room: Notify,
    connectivity: watch::Sender<Connectivity>,
    /// The [`NodeState`] of `connectivity`, which each call can read cheaply.
    state: AtomicU8,
    created: Instant,
    /// When the node was last heard, in milliseconds after `created`.
    heard: AtomicU64,
    /// The peer wants to be told about requests that are given up.
    supports_cancel: AtomicBool,
    drop_log: DropLog,
    /// A connection is wanted although no request waits.
    wanted: AtomicBool,
    /// The node has shown that it runs, but no dial has succeeded since.
    peer_seen: AtomicBool,
    closed_at: OnceLock<Instant>,
    route: Route,
    /// Opens further streams over the connection, as long as there is one.
    streams: Mutex<Option<Streams>>,
    /// The channels to the same node for requests with other order keys.
    ordered: Mutex<BTreeMap<u8, Arc<Channel>>>,
}

/// Where a channel leads, and over what.
#[derive(Clone, Default)]
struct Route {
    /// To the handlers of this process.
    is_local: bool,
    handles: Option<HandlesHere>,
    /// The order key, and the channel whose connection carries the stream of this one; absent for the key 0.
    carrier: Option<(u8, Weak<Channel>)>,
}

impl Channel {
    /// A channel to another process.
    pub(crate) fn new(pool: Arc<Pool>, id: NodeId, address: Arc<str>) -> Arc<Self> {
        Arc::new(Self::to(pool, id, address, Arc::default(), Route::default()))
    }

    /// A channel to the handlers of this process. Without `handles`, there is only one order, and the caller runs the
    /// handlers.
    pub(crate) fn local(
        pool: Arc<Pool>,
        id: NodeId,
        address: Arc<str>,
        handles: Option<HandlesHere>,
    ) -> Arc<Self> {
        let route = Route { is_local: true, handles, carrier: None };
        Arc::new(Self::to(pool, id, address, Arc::default(), route))
    }

    fn to(
        pool: Arc<Pool>,
        id: NodeId,
        address: Arc<str>,
        counters: Arc<CachePadded<Counters>>,
        route: Route,
    ) -> Self {
        Self {
            id,
            address,
            ordinal: pool.next_ordinal(),
            name: secret(),
            queue: CachePadded(Mutex::new(Queue::new(pool.options().queue_limit))),
            pool,
            counters,
            reply_bytes: CachePadded::default(),
            room: Notify::new(),
            connectivity: watch::Sender::new(Connectivity::Waiting),
            state: AtomicU8::new(NodeState::Idle as u8),
            created: Instant::now(),
            heard: AtomicU64::new(0),
            supports_cancel: AtomicBool::new(false),
            drop_log: DropLog::default(),
            wanted: AtomicBool::new(false),
            peer_seen: AtomicBool::new(false),
            closed_at: OnceLock::new(),
            route,
            streams: Mutex::default(),
            ordered: Mutex::default(),
        }
    }

    /// Starts the task that writes what is queued.
    pub(crate) fn start(self: &Arc<Self>) {
        match &self.route.handles {
            Some(handles) => self.pool.spawn(handles(self.clone())),
            None => self.pool.spawn(outbound::run(self.clone())),
        }
    }

    /// The channel to the same node for requests with this order key. If the peer made the connection, there is only
    /// one channel.
    pub(crate) fn ordered_by(self: &Arc<Self>, key: u8) -> Arc<Self> {
        if key == 0 || self.pool.is_inbound() {
            return self.clone();
        }
        let mut ordered = self.ordered.lock();
        let channel = ordered.entry(key).or_insert_with(|| {
            let route = Route { carrier: Some((key, Arc::downgrade(self))), ..self.route.clone() };
            let (pool, address, counters) = (self.pool.clone(), self.address.clone(), self.counters.clone());
            let channel = Arc::new(Self::to(pool, self.id, address, counters, route));
            channel.start();
            channel
        });
        // `close` also closes the channels that it finds in `ordered`. This one may have been added too late.
        if self.is_closed() {
            channel.close();
        }
        channel.clone()
    }

    /// Whether there are streams for other order keys.
    pub(crate) fn has_orders(&self) -> bool {
        !self.ordered.lock().is_empty()
    }

    fn ordered(&self) -> Vec<Arc<Self>> {
        self.ordered.lock().values().cloned().collect()
    }

    /// The order key, and the channel whose connection carries the stream of this one; `None` for the key 0.
    pub(crate) fn carrier(&self) -> Option<&(u8, Weak<Self>)> {
        self.route.carrier.as_ref()
    }

    /// What opens further streams over the connection, if there is one.
    pub(crate) fn streams(&self) -> Option<Streams> {
        self.streams.lock().clone()
    }

    /// There is a connection that can carry further streams, or none any more.
    pub(crate) fn set_streams(&self, streams: Option<Streams>) {
        *self.streams.lock() = streams;
    }

    /// Whether it leads to the handlers of this process.
    pub(crate) fn is_local(&self) -> bool {
        self.route.is_local
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn address(&self) -> &Arc<str> {
        &self.address
    }

    pub(crate) fn ordinal(&self) -> u32 {
        self.ordinal
    }

    /// A header that tells the node that the streams of this channel belong to one client, and which of them is the
    /// newest. No other node learns this name, so none can end a stream by opening a newer one under the same name.
    pub(crate) fn client_name(&self, dial: u64) -> HeaderValue {
        let name = format!("{:032x}-{dial}", self.name);
        HeaderValue::try_from(name).unwrap_or_else(|_| unreachable!("digits and punctuation"))
    }

    pub(crate) fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn drop_log(&self) -> &DropLog {
        &self.drop_log
    }

    /// How many calls the node still owes a reply, whatever their order keys. Looks at all calls in flight.
    pub(crate) fn pending(&self) -> usize {
        self.owes(&self.pool.pending().owed_by_node())
    }

    /// How many calls the node owes a reply, where it is known for each channel.
    pub(crate) fn owes(&self, owed: &HashMap<u32, usize>) -> usize {
        let of = |ordinal| owed.get(&ordinal).copied().unwrap_or(0);
        of(self.ordinal) + self.ordered().iter().map(|channel| of(channel.ordinal)).sum::<usize>()
    }

    pub(crate) fn stats(&self) -> NodeStats {
        self.stats_owing(self.pending())
    }

    /// The counters, whatever the order keys, where it is known how many calls the node owes a reply.
    pub(crate) fn stats_owing(&self, pending: usize) -> NodeStats {
        let counts = |channel: &Self| {
            let queue = channel.queue.lock();
            (queue.counts(), queue.missed())
        };
        let (mut queue, mut missed) = counts(self);
        for (other, others_missed) in self.ordered().iter().map(|channel| counts(channel)) {
            queue = queue + other;
            missed += others_missed;
        }
        self.counters.snapshot(queue, pending, missed)
    }

    pub(crate) fn connectivity(&self) -> watch::Receiver<Connectivity> {
        self.connectivity.subscribe()
    }

    /// There is a stream, and its peer is there.
    pub(crate) fn go_up(&self) {
        self.with_queue(Queue::go_up);
        self.set_connectivity(Connectivity::Up);
        self.take_peer_seen();
        self.wake();
    }

    /// There is no stream. With `fail_fast`, requests fail from now on, unless they want to wait for one.
    pub(crate) fn go_down(&self, source: Source, fail_fast: bool) {
        if fail_fast {
            let failed = self.with_queue(|queue| queue.go_down(Some(source.clone())));
            self.fail_unsent(failed, &NodeErrorKind::Unavailable, Some(&source));
        }
        self.set_connectivity(Connectivity::Down(source));
    }

    pub(crate) fn set_connectivity(&self, state: Connectivity) {
        if let Connectivity::Down(_) = &state {
            self.supports_cancel.store(false, Relaxed);
        }
        self.state.store(NodeState::from(&state) as u8, Relaxed);
        self.connectivity.send_replace(state);
    }

    /// Sets the state, if it is this one.
    fn change_connectivity(&self, from: &Connectivity, to: Connectivity) {
        self.connectivity.send_if_modified(|state| {
            let is_it = mem::discriminant(state) == mem::discriminant(from);
            if is_it {
                self.state.store(NodeState::from(&to) as u8, Relaxed);
                *state = to;
            }
            is_it
        });
    }

    /// Why there is no connection, if the last attempt failed.
    pub(crate) fn down_because(&self) -> Option<Source> {
        match &*self.connectivity.borrow() {
            Connectivity::Down(source) => Some(source.clone()),
            Connectivity::Waiting | Connectivity::Up | Connectivity::Lagging | Connectivity::Closed => None,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(*self.connectivity.borrow(), Connectivity::Up | Connectivity::Lagging)
    }

    /// Whether calls leave the node behind.
    #[inline]
    pub(crate) fn is_lagging(&self) -> bool {
        self.state.load(Relaxed) == NodeState::Lagging as u8
    }

    /// Whether the node is connected, does not lag, and has just answered.
    pub(crate) fn keeps_up(&self, now: Instant) -> bool {
        let until = self.created + (Duration::from_millis(self.heard.load(Relaxed)) + JUST_NOW);
        self.state.load(Relaxed) == NodeState::Connected as u8 && (self.is_local() || now <= until)
    }

    /// Something has come from the node.
    pub(crate) fn heard(&self, now: Instant) {
        let heard = (now - self.created).as_millis() as u64;
        // Seldom written, because each call reads what is beside it.
        if heard >= self.heard.load(Relaxed) + HEARD_EVERY {
            self.heard.store(heard, Relaxed);
        }
    }

    pub(crate) fn set_supports_cancel(&self) {
        self.supports_cancel.store(true, Relaxed);
    }

    /// Offers a request to the queue, without waiting.
    #[inline(always)]
    pub(crate) fn offer(self: &Arc<Self>, request: &mut Outgoing, now: Instant) -> Result<(), Fault> {
        match self.with_queue(|queue| queue.push(request, now)) {
            Push::Queued(waker) => wake(waker),
            Push::Dropped(dropped, waker) => {
                wake(waker);
                self.dropped(&dropped);
                drops::dropped(self);
            }
            Push::Refused(kind, source) => {
                self.counters.failed(kind.clone());
                return Err(Fault::unsent(kind, source));
            }
        }
        Ok(())
    }

    /// Marks a request that was taken out of the queue as sent on the connection with number `epoch`. Returns whether a
    /// caller waits for it, or `None` if it must not be sent: it comes too late, or was withdrawn at the last moment.
    #[inline(always)]
    pub(crate) fn mark_sent(&self, request: &Outgoing, epoch: u32) -> Option<bool> {
        if request.holder == Holder::Nobody {
            return None;
        }
        let waits = request.is_awaited() && self.pool.pending().sent(request.id, self.ordinal, epoch);
        if request.is_awaited() && !waits && self.queue.lock().leaves_out(request.id) {
            return None;
        }
        Some(waits)
    }

    /// Gives up a request of a call. If it was not sent, it is withdrawn from its `place` in the queue (0 if unknown).
    /// Otherwise, the node is told.
    pub(crate) fn give_up(&self, id: MessageId, place: u64, sent: bool) {
        if !sent && self.withdraw(id, place) {
            return;
        }
        if self.supports_cancel.load(Relaxed) {
            self.reply(|buf| wire::encode(buf, &wire::Outline::reply(id.to_wire(), wire::CANCEL), 0, |_| {}));
        }
    }

    /// Withdraws a request from its `place` in the queue (0 if unknown). False if it does not wait there any more. If the
    /// driver has just taken it out, it is sent only if it is marked as sent before its call ends.
    pub(crate) fn withdraw(&self, id: MessageId, place: u64) -> bool {
        self.queue.lock().withdraw(id, place)
    }

    /// Called when a call has succeeded without this request. The queue holds the request from now on, if it has room.
    /// Otherwise, `waker` is woken when there is room, or when the node lags.
    pub(crate) fn leave(&self, left: Left, waker: Option<&Arc<AtomicWaker>>) -> Leave {
        self.queue.lock().leave(left, waker, Instant::now)
    }

    /// Checks whether the node lags. Called when calls have waited for room.
    pub(crate) fn judge(self: &Arc<Self>) {
        let now = Instant::now();
        let (lags, admitted) = self.with_queue(|queue| (queue.judge(now), queue.make_room(now)));
        wake_all(&admitted);
        if let Some(waiting) = lags {
            lagging::begin(self);
            wake_all(&waiting);
        }
    }

    /// Delivers a reply or failure from the node. False if nobody waits for it.
    pub(crate) fn deliver(&self, id: MessageId, incoming: Incoming, now: Instant) -> bool {
        let has_expired = matches!(&incoming, Incoming::Failure(fault) if fault.has_expired());
        self.delivered(&self.pool.pending().deliver(id, self.ordinal, || incoming, now), has_expired, now)
    }

    /// The same for a reply, which is only taken out of the received data if a call waits for it.
    #[inline(always)]
    pub(crate) fn deliver_reply(&self, id: MessageId, reply: impl FnOnce() -> Payload, now: Instant) -> bool {
        self.delivered(
            &self.pool.pending().deliver(id, self.ordinal, || Incoming::Reply(reply()), now),
            false,
            now,
        )
    }

    #[inline(always)]
    fn delivered(&self, delivered: &Result<(), Late>, has_expired: bool, now: Instant) -> bool {
        if let Err(Late { asked }) = delivered {
            self.counters.late_reply();
            if has_expired {
                self.counters.missed();
            } else if let Some(asked) = asked {
                self.counters.replied_after(now - *asked);
            }
        }
        delivered.is_ok()
    }

    /// Queues a reply or a control message, which always has room.
    pub(crate) fn reply(&self, encode: impl FnOnce(&mut BytesMut)) {
        wake(self.with_queue(|queue| queue.push_reply(encode)));
    }

    /// Bytes of replies that wait to be written.
    #[inline]
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply_bytes.load(Relaxed)
    }

    pub(crate) async fn wait_for_replies_below(&self, bytes: usize) {
        loop {
            let notified = self.room.notified();
            if self.with_queue(|queue| queue.reply_bytes() < bytes || queue.is_closed()) {
                return;
            }
            notified.await;
        }
    }

    /// Makes the driver look again.
    pub(crate) fn wake(&self) {
        let waker = self.queue.lock().wake();
        wake(waker);
    }

    /// Takes no more requests; the driver writes what waits, if it can, and then ends.
    pub(crate) fn close(&self) {
        wake(self.with_queue(|queue| {
            self.closed_at.get_or_init(Instant::now);
            queue.close()
        }));
        self.room.notify_waiters();
        self.ordered().iter().for_each(|channel| channel.close());
    }

    /// Ends every call that still waits for the node, because no stream will follow the one with number `epoch`. `lost`
    /// is the reason if the stream broke.
    pub(crate) fn end(&self, epoch: u32, lost: Option<&Source>) {
        self.close();
        self.set_connectivity(Connectivity::Closed);
        let (unsent, sent) = match lost {
            Some(_) => (NodeErrorKind::Unavailable, NodeErrorKind::ConnectionLost),
            None => (NodeErrorKind::Closed, NodeErrorKind::Closed),
        };
        let failed = self.with_queue(Queue::clear);
        self.fail_unsent(failed, &unsent, lost);
        // This looks at every call in flight.
        if self.pool.pending().open() > 0 {
            self.pool.pending().fail_sent(self.ordinal, epoch, &Fault::sent(sent, lost.cloned()));
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed_at.get().is_some()
    }

    /// When the driver of a closed channel gives up writing the rest.
    pub(crate) fn drained_by(&self) -> Option<Instant> {
        let closed_at = *self.closed_at.get()?;
        closed_at.checked_add(self.pool.options().drain_timeout).or_else(|| closed_at.checked_add(NEVER))
    }

    /// Asks for a connection although nothing waits to be sent.
    pub(crate) fn want(&self) {
        self.wanted.store(true, Relaxed);
        self.wake();
    }

    /// Ready when a connection is wanted, or never will be.
    pub(crate) fn poll_wanted(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_queue(cx, |queue| !queue.is_empty() || queue.is_closed() || self.wanted.load(Relaxed))
    }

    /// Called when the node has dialled this process. This shows that the node runs, so earlier failed dials no longer
    /// matter. Requests wait for the next dial, which begins at once.
    pub(crate) fn peer_seen(&self) {
        if !self.is_up() {
            self.peer_seen.store(true, Relaxed);
            self.with_queue(Queue::go_up);
            self.wake();
        }
    }

    /// Whether the node has dialled this process since this was last asked.
    pub(crate) fn take_peer_seen(&self) -> bool {
        self.peer_seen.swap(false, Relaxed)
    }

    /// Ready when the node has dialled this process.
    pub(crate) fn poll_peer_seen(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_queue(cx, |_| self.take_peer_seen())
    }

    /// Resolves when the channel or its pool is closed.
    pub(crate) async fn closed(&self) {
        tokio::select! {
            biased;
            () = poll_fn(|cx| self.poll_queue(cx, Queue::is_closed)) => {}
            () = self.pool.closing().cancelled() => self.close(),
        }
    }

    fn poll_queue(&self, cx: &mut Context<'_>, ready: impl FnOnce(&Queue) -> bool) -> Poll<()> {
        let mut queue = self.queue.lock();
        if ready(&queue) {
            return Poll::Ready(());
        }
        queue.park(cx.waker());
        Poll::Pending
    }

    /// Access to the queue, of callers, handlers and the driver.
    #[inline]
    pub(crate) fn with_queue<T>(&self, access: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = access(&mut queue);
        // A needless write would take the cache line away from all other callers.
        if self.reply_bytes() != queue.reply_bytes() {
            self.reply_bytes.store(queue.reply_bytes(), Relaxed);
        }
        result
    }

    /// Called when requests and replies were taken out of the queue, and it has [admitted](Queue::admit) others.
    pub(crate) fn made_room(&self, admitted: &[Arc<AtomicWaker>]) {
        wake_all(admitted);
        self.room.notify_waiters();
    }

    /// Fails requests that were taken out of the queue, but not sent on this stream. Requests that no call waits for
    /// any more count as missed by the node.
    pub(crate) fn fail_unsent(&self, requests: Vec<Outgoing>, kind: &NodeErrorKind, source: Option<&Source>) {
        for request in requests {
            let fault = if request.sent_before {
                Fault::sent(NodeErrorKind::ConnectionLost, source.cloned())
            } else {
                Fault::unsent(kind.clone(), source.cloned())
            };
            let is_told = request.is_awaited() && self.pool.pending().fail(request.id, self.ordinal, fault);
            if !is_told && !request.sent_before && request.holder == Holder::Queue {
                self.counters.missed();
            }
        }
        let admitted = self.with_queue(Queue::admit);
        self.made_room(&admitted);
    }

    /// Tells callers that wait for the hand-over of a dropped message that it is done.
    fn dropped(&self, requests: &[Outgoing]) {
        for request in requests.iter().filter(|request| request.awaits == Awaits::Handover) {
            self.pool.pending().sent(request.id, self.ordinal, 0);
        }
    }
}

#[cfg(feature = "metrics")]
impl Drop for Channel {
    /// Publishes the last counts, which would otherwise be lost.
    fn drop(&mut self) {
        if let Some(metrics) = self.pool.metrics() {
            metrics.gone(self);
        }
    }
}

impl_debug! { Channel, |channel| id = channel.id, address = channel.address }

/// A number that nobody can guess.
fn secret() -> u128 {
    // The system gives each state a random key.
    let state = RandomState::new();
    u128::from(state.hash_one(0)) << 64 | u128::from(state.hash_one(1))
}

#[inline]
fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

fn wake_all(wakers: &[Arc<AtomicWaker>]) {
    for waker in wakers {
        waker.wake();
    }
}

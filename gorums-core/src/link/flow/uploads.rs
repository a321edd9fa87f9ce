//! The uploads on one channel. Calls push their chunks, and drivers take them as far as there is credit.
//!
//! An upload is opened by an ordinary request. It belongs to the stream on which its first credit arrives, and stays
//! there when that stream retires. All uploads of a channel share one [budget](crate::backlog::budget).

mod lane;
mod lanes;

use std::mem;
use std::ops::DerefMut;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use self::lane::{Lane, LaneState};
use self::lanes::Lanes;
use crate::backlog::budget::{
    Detach, Event, Load, Patience, Tolerance, Trial, WaitBudget, without_own_pause,
};
use crate::id::MessageId;
use crate::link::stream::outbox::Outbox;
use crate::sync::Mutex;

/// How many bytes of an upload are read ahead of its fastest node.
pub(crate) const READ_AHEAD: usize = 512 << 10;
/// How many bytes of a running upload are kept for its slowest node, unless the chunks are large.
const BASE_BACKLOG_LIMIT: usize = 8 << 20;
/// The least number of chunks kept for the slowest node. A fast node takes two at once, so a smaller backlog would fill at once.
const MIN_BACKLOG_CHUNKS: usize = 5;
/// For large chunks, the wait budget's backlog limit is this multiple of the bytes last appended to an upload. This
/// keeps a node from counting as slow merely because it alternates between two uploads.
const BACKLOG_LIMIT_IN_CHUNK_BATCHES: usize = 8;
/// Bytes added to the size of each upload, so that the backlog and the budget also account for the number of small uploads.
const UPLOAD_OVERHEAD_BYTES: usize = 4 << 10;
/// A longer pause between the pushes of two uploads counts as idle time, because a running upload may wait for its source.
/// It is about the time of the largest chunk at 10 MB/s.
const MAX_BUSY_GAP: Duration = Duration::from_millis(500);

/// A node that takes this many bytes at the callers' pace has kept up. It is more than a node buffers of one upload, and less than
/// it has to work off after it has blocked one.
const TRIAL_BYTES: usize = BASE_BACKLOG_LIMIT / 2;

/// One encoded message of an upload, which all nodes of the call share.
#[derive(Clone)]
pub(crate) struct Chunk {
    pub(crate) message: Bytes,
    pub(crate) credit_cost: usize,
}

/// How many bytes of a running upload are kept for its slowest node, if its largest chunk has this cost.
pub(crate) fn backlog_limit(largest_chunk_cost: usize) -> usize {
    BASE_BACKLOG_LIMIT.max(MIN_BACKLOG_CHUNKS * largest_chunk_cost)
}

pub(crate) struct Uploads(Mutex<UploadTable>);

#[derive(Default)]
struct UploadTable {
    lanes: Lanes,
    /// The upload that was served last. Uploads take turns.
    last_served_upload: Option<MessageId>,
    /// When a call last pushed chunks or reached its quorum. The budget knows the callers' pace up to this time.
    pace_measured_until: Option<Instant>,
    /// The size, in bytes, of the most recent push of chunks.
    last_push_len: usize,
    /// The bytes that removed lanes had yet to count for the callers' pace. They are added to its next sample.
    uncounted_bytes: usize,
    budget: WaitBudget,
    /// `None` with the setting `short_pauses`.
    patience: Option<Patience>,
    /// The time and the load of the last update.
    last_update: Option<(Instant, Load)>,
    /// The bytes that the node's handlers have consumed since the last update.
    confirmed_bytes: usize,
}

impl Uploads {
    pub(crate) fn new(short_pauses: bool) -> Self {
        let mut table =
            UploadTable { patience: (!short_pauses).then(Patience::default), ..UploadTable::default() };
        table.budget.set_tolerance(Tolerance::UPLOADS.or_short_pauses(short_pauses));
        Self(Mutex::new(table))
    }

    pub(crate) fn open(&self, id: MessageId, deadline: Option<Instant>, round_trip: Duration) {
        let mut table = self.0.lock();
        table.budget.set_round_trip(round_trip);
        table.lanes.open(id, deadline);
    }

    /// Returns the unsent bytes of an upload, or `None` if it has ended at this node. `caller` is woken when chunks
    /// are sent or the upload is removed.
    pub(crate) fn watch_backlog_bytes(&self, id: MessageId, caller: &Waker) -> Option<usize> {
        self.0.lock().lanes.change(id, |lane| {
            lane.caller_waker = Some(caller.clone());
            lane.backlog_bytes
        })
    }

    /// Appends chunks to an upload. `previous_push_at` is when the call last pushed chunks, which tells the budget the callers' pace.
    pub(crate) fn push(
        &self,
        id: MessageId,
        chunks: &[Chunk],
        has_last_chunk: bool,
        previous_push_at: Instant,
    ) {
        let bytes: usize = chunks.iter().map(|chunk| chunk.credit_cost).sum();
        let mut table = self.0.lock();
        if bytes > 0 {
            table.last_push_len = bytes;
        }
        let started = table.callers_busy_since(previous_push_at);
        Self::change_lane(table, id, |lane| {
            let work =
                lane.take_consumed_by_quorum(chunks) + if has_last_chunk { UPLOAD_OVERHEAD_BYTES } else { 0 };
            lane.backlog_bytes += bytes;
            lane.chunks.extend(chunks.iter().cloned());
            (lane.has_last_chunk, lane.state) = (has_last_chunk, LaneState::Running);
            Event::Added { work, started }
        });
    }

    /// Adds flow-control credit to an upload. The first credit binds the upload to `stream`; credit from other
    /// streams is ignored. Returns false if there is no such upload.
    pub(crate) fn add_credit(&self, id: MessageId, credit: u64, stream: &Arc<Outbox>) -> bool {
        Self::change_lane(self.0.lock(), id, |lane| {
            if Arc::ptr_eq(lane.stream.get_or_insert_with(|| stream.clone()), stream) {
                lane.credit.add(credit);
            }
            Event::Taken(lane.take_progress())
        })
    }

    /// Applies `change` to an upload, passes the event that it returns to the wait budget, and wakes the stream's driver if the
    /// upload can send. Returns false if there is no such upload.
    fn change_lane(
        mut table: impl DerefMut<Target = UploadTable>,
        id: MessageId,
        change: impl FnOnce(&mut Lane) -> Event,
    ) -> bool {
        let changed =
            table.lanes.change(id, |lane| (change(lane), lane.stream.clone().filter(|_| lane.can_send())));
        let Some((event, stream)) = changed else { return false };
        if let Event::Taken(bytes) = event {
            table.confirmed_bytes += bytes;
        }
        table.update_budget(event);
        if let Some(stream) = stream {
            stream.set_has_uploads(true);
            drop(table);
            stream.wake_driver();
        }
        true
    }

    /// Dequeues some chunks of the next upload that is ready to send on `stream`. Also returns the upload's id if they
    /// are its first chunks.
    pub(crate) fn take_sendable_chunks(&self, stream: &Outbox) -> (Vec<Bytes>, Option<MessageId>) {
        let mut table = self.0.lock();
        table.last_served_upload = table.lanes.next_sendable(stream, table.last_served_upload);
        let (mut pieces, mut begun, mut callers) = (Vec::new(), None, Vec::new());
        let mut take_turn = |id, lane: &mut Lane| {
            let before = lane.backlog_bytes;
            pieces = lane.take_sendable_chunks(id);
            let sent = before - lane.backlog_bytes;
            begun = (sent > 0 && !mem::replace(&mut lane.has_sent_chunks, true)).then_some(id);
            lane.unconfirmed_bytes += sent;
            callers.extend(lane.caller_waker.take());
            (lane.take_progress(), lane.has_last_chunk && lane.chunks.is_empty())
        };
        if let Some(id) = table.last_served_upload
            && let Some((mut work, is_complete)) = table.lanes.change(id, |lane| take_turn(id, lane))
        {
            table.confirmed_bytes += work;
            if is_complete && let Some(lane) = table.remove_lane(id) {
                work += lane.unconfirmed_bytes + UPLOAD_OVERHEAD_BYTES;
                table.patience.iter_mut().for_each(Patience::record_whole_upload);
            }
            table.update_budget(Event::Taken(work));
            callers.extend(table.lanes.take_waker_awaiting_room());
        }
        stream.set_has_uploads(table.lanes.next_sendable(stream, None).is_some());
        drop(table);
        callers.into_iter().for_each(Waker::wake);
        (pieces, begun)
    }

    /// Drops the unsent chunks of an upload, and wakes its call.
    pub(crate) fn remove(&self, id: MessageId) {
        let mut table = self.0.lock();
        let Some(lane) = table.remove_lane(id) else { return };
        table.update_budget(Event::Other);
        drop(table);
        lane.caller_waker.into_iter().for_each(Waker::wake);
    }

    /// Records that a quorum of other nodes waits for this upload. Returns whether the node lags, and should be dropped.
    pub(crate) fn record_quorum_blocked(&self, id: MessageId, round_trip: Duration) -> bool {
        let mut table = self.0.lock();
        table.budget.set_round_trip(round_trip);
        if table.lanes.change(id, |lane| lane.state = LaneState::BlocksQuorum).is_none() {
            return false;
        }
        if table.has_patience() {
            table.update_budget(Event::Other);
            table.budget.forgive_debt();
            return false;
        }
        table.update_and_check_lag()
    }

    /// Records that a running upload has gone on without the node, so that later ones do not wait as long.
    pub(crate) fn forfeit_patience(&self) {
        self.0.lock().patience.iter_mut().for_each(Patience::forfeit);
    }

    /// How long a node that keeps up may need to take some chunks of each upload. An upload can wait that long for its turn.
    pub(crate) fn time_for_one_turn_each(&self) -> Duration {
        let table = self.0.lock();
        table.budget.time_allowed_for(table.lanes.summary().next_turn_bytes)
    }

    /// Lets the rest of an upload outlive its successful call, if it is the only detached upload or all of them fit in
    /// `queue_limit` bytes. If the call is blocked, `caller` is woken when it should try again.
    pub(crate) fn detach(&self, id: MessageId, queue_limit: usize, caller: &Waker) -> Detach {
        let (mut table, now) = (self.0.lock(), Instant::now());
        // The quorum has now consumed the whole upload. A blocked call has recorded that on its first try.
        let is_repeat = table.lanes.get(id).is_some_and(|lane| lane.state == LaneState::BlocksCaller);
        if let Some(started) = table.pace_measured_until.filter(|_| !is_repeat) {
            let work = table.lanes.change(id, |lane| mem::take(&mut lane.bytes_ahead_of_quorum)).unwrap_or(0);
            table.update_budget(Event::Added { work, started });
        }
        table.lanes.expire(now);
        let held = table.lanes.summary().detached_bytes;
        let is_lagging = table.budget.is_lagging() && !table.has_patience();
        let Some(lane) = table.lanes.get(id) else { return Detach::Accepted };
        if !lane.has_last_chunk || lane.is_past_deadline(now) || is_lagging {
            return Detach::Dropped;
        }
        if held == 0 || held + lane.backlog_with_overhead() <= queue_limit {
            table.lanes.change(id, |lane| (lane.state, lane.caller_waker) = (LaneState::Detached, None));
            table.update_budget(Event::Other);
            // There may be room for the next blocked call, too.
            let next = table.lanes.take_waker_awaiting_room();
            drop(table);
            next.into_iter().for_each(Waker::wake);
            return Detach::Accepted;
        }
        table.lanes.change(id, |lane| {
            (lane.state, lane.caller_waker) = (LaneState::BlocksCaller, Some(caller.clone()));
        });
        if table.update_and_check_lag() { Detach::Dropped } else { Detach::Blocked }
    }

    /// Whether an unexpired upload still needs `stream`. An upload that has had no credit yet is not bound to a stream,
    /// and is assumed to need the current one.
    pub(crate) fn needs_stream(&self, stream: &Outbox, is_current: bool) -> bool {
        let needs = |lane: &Lane| lane.uses_stream(stream) || is_current && lane.stream.is_none();
        self.0
            .lock()
            .lanes
            .ids_where(|lane| needs(lane) && !lane.is_past_deadline(Instant::now()))
            .next()
            .is_some()
    }

    /// Drops the uploads of a stream that has ended.
    ///
    /// If no other stream is left, this also returns the detached uploads that have no stream yet. They have to be given up,
    /// because their opening requests may be lost.
    pub(crate) fn end_stream(&self, stream: &Outbox, is_last_stream: bool) -> Vec<MessageId> {
        let mut table = self.0.lock();
        for id in table.lanes.ids_where(|lane| lane.uses_stream(stream)).collect::<Vec<_>>() {
            table.remove_lane(id);
        }
        table.update_budget(Event::Other);
        table.lanes.ids_where(|lane| is_last_stream && lane.state == LaneState::Detached).collect()
    }

    /// Drops the detached uploads whose deadlines have passed. Returns whether others may expire later.
    pub(crate) fn drop_expired(&self, now: Instant) -> bool {
        let mut table = self.0.lock();
        table.lanes.expire(now);
        table.lanes.has_deadlines()
    }
}

impl UploadTable {
    fn has_patience(&self) -> bool {
        self.patience.as_ref().is_some_and(Patience::is_left)
    }

    /// Accounts for the time and the node's progress since the last update.
    fn update_patience(&mut self, load: Load, now: Instant) {
        let (since, before) = self.last_update.replace((now, load)).unwrap_or((now, load));
        let time = if before.is_backlog_long() { now - since } else { Duration::ZERO };
        let progress = Trial { work: mem::take(&mut self.confirmed_bytes), time };
        let Some(patience) = &mut self.patience else { return };
        if before.has_blocked_calls {
            patience.spend(without_own_pause(time));
        }
        let work = TRIAL_BYTES.max(load.backlog_limit / 4);
        patience.record_progress(progress, Trial { work, time: self.budget.time_allowed_for(work) });
    }

    /// Returns the start of the time that counts for a push. While another upload was running, the callers were busy even
    /// before the previous push of this one.
    fn callers_busy_since(&self, previous_push_at: Instant) -> Instant {
        let is_busy = self.lanes.summary().busy > 0;
        self.pace_measured_until
            .filter(|until| is_busy && previous_push_at - *until <= MAX_BUSY_GAP)
            .map_or(previous_push_at, |until| until.min(previous_push_at))
    }

    fn remove_lane(&mut self, id: MessageId) -> Option<Lane> {
        self.lanes.remove(id).inspect(|lane| self.uncounted_bytes += lane.bytes_ahead_of_quorum)
    }

    fn update_budget(&mut self, mut event: Event) {
        let now = Instant::now();
        // No timer ends a lag of uploads, so it may have been over for long.
        self.budget.try_end_lag(now);
        if let Event::Added { work, .. } = &mut event {
            *work += mem::take(&mut self.uncounted_bytes);
            self.pace_measured_until = Some(now);
        }
        let limit = BASE_BACKLOG_LIMIT.max(BACKLOG_LIMIT_IN_CHUNK_BATCHES * self.last_push_len);
        self.lanes.expire(now);
        let (backlog, has_blocked_calls) =
            (self.lanes.summary().backlog_bytes, self.lanes.summary().blocking > 0);
        // Each upload has a limit of its own, so concurrent ones can hold more. Their progress is uneven in proportion.
        let load = Load { backlog, backlog_limit: limit.max(backlog), has_blocked_calls };
        self.update_patience(load, now);
        self.budget.update(event, load, now);
        self.budget.try_end_lag(now);
    }

    /// Deducts the elapsed time from the node's wait budget. Returns whether the node now counts as lagging.
    fn update_and_check_lag(&mut self) -> bool {
        self.update_budget(Event::Other);
        self.budget.try_begin_lag(Instant::now());
        self.budget.is_lagging()
    }
}

#[cfg(test)]
mod tests;

//! The uploads on one channel: calls put their requests in, and drivers take them out as far as there is credit.
//!
//! An upload is opened by an ordinary request. It belongs to the stream on which its first credit arrives, and stays
//! there when that stream retires.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::task::Waker;

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::Credit;
use crate::id::MessageId;
use crate::link::outbox::Outbox;
use crate::sync::Mutex;
use crate::wire::signal::Signal;

/// How many bytes of one upload are written before other calls have their turn.
const PORTION: usize = 256 << 10;
/// Shorter messages are copied into one piece.
const JOINED: usize = 32 << 10;
/// What an upload that has outlived its call counts for, beside its requests.
const WEIGHT: usize = 4 << 10;

/// One encoded request, which all nodes of the call share.
#[derive(Clone)]
pub(crate) struct Chunk {
    pub(crate) message: Bytes,
    pub(crate) cost: usize,
}

#[derive(Default)]
pub(crate) struct Uploads(Mutex<Table>);

#[derive(Default)]
struct Table {
    lanes: BTreeMap<MessageId, Lane>,
    /// The upload that was served last.
    last: Option<MessageId>,
}

/// One upload to one node.
#[derive(Default)]
struct Lane {
    chunks: VecDeque<Chunk>,
    /// The cost of `chunks`.
    backlog: usize,
    is_complete: bool,
    credit: Credit,
    stream: Option<Arc<Outbox>>,
    caller: Option<Waker>,
    deadline: Option<Instant>,
    /// When the call succeeded without this node.
    left: Option<Instant>,
}

impl Uploads {
    pub(crate) fn open(&self, id: MessageId, deadline: Option<Instant>) {
        self.0.lock().lanes.insert(id, Lane { deadline, ..Lane::default() });
    }

    /// How much waits to be sent, or `None` if the node takes no more. `caller` is woken when that changes.
    pub(crate) fn backlog(&self, id: MessageId, caller: &Waker) -> Option<usize> {
        let mut table = self.0.lock();
        let lane = table.lanes.get_mut(&id)?;
        lane.caller = Some(caller.clone());
        Some(lane.backlog)
    }

    pub(crate) fn push(&self, id: MessageId, chunks: &[Chunk], is_complete: bool) {
        self.change(id, |lane| {
            lane.backlog += chunks.iter().map(|chunk| chunk.cost).sum::<usize>();
            lane.chunks.extend(chunks.iter().cloned());
            lane.is_complete = is_complete;
        });
    }

    /// Credit has arrived on `stream`. False if there is no such upload.
    pub(crate) fn grant(&self, id: MessageId, credit: u64, stream: &Arc<Outbox>) -> bool {
        self.change(id, |lane| {
            if Arc::ptr_eq(lane.stream.get_or_insert_with(|| stream.clone()), stream) {
                lane.credit.add(credit);
            }
        })
    }

    fn change(&self, id: MessageId, change: impl FnOnce(&mut Lane)) -> bool {
        let mut table = self.0.lock();
        let Some(lane) = table.lanes.get_mut(&id) else { return false };
        change(lane);
        if let Some(stream) = lane.stream.clone().filter(|_| lane.is_ready()) {
            stream.set_has_uploads(true);
            drop(table);
            stream.wake();
        }
        true
    }

    /// Takes a portion of the next upload that can go on over `stream`.
    #[cold]
    pub(crate) fn take(&self, stream: &Outbox) -> Vec<Bytes> {
        let mut table = self.0.lock();
        let is_ready = |lane: &Lane| lane.is_on(stream) && lane.is_ready();
        let behind = table.lanes.range((table.last.map_or(Unbounded, Excluded), Unbounded));
        table.last = behind.chain(&table.lanes).find(|(_, lane)| is_ready(lane)).map(|(id, _)| *id);
        let (mut pieces, mut caller) = (Vec::new(), None);
        if let Some(id) = table.last
            && let Some(lane) = table.lanes.get_mut(&id)
        {
            (pieces, caller) = (lane.take(id), lane.caller.take());
            if lane.is_complete && lane.chunks.is_empty() {
                table.lanes.remove(&id);
            }
        }
        stream.set_has_uploads(table.lanes.values().any(is_ready));
        drop(table);
        caller.into_iter().for_each(Waker::wake);
        pieces
    }

    /// Drops what is left of an upload.
    pub(crate) fn remove(&self, id: MessageId) {
        let lane = self.0.lock().lanes.remove(&id);
        lane.and_then(|lane| lane.caller).into_iter().for_each(Waker::wake);
    }

    /// The call has ended. A complete upload still goes to the node, and older ones do up to `limit` bytes. Returns the
    /// uploads that have to be given up.
    pub(crate) fn leave(&self, id: MessageId, limit: usize) -> Vec<MessageId> {
        let (mut table, now) = (self.0.lock(), Instant::now());
        match table.lanes.get_mut(&id) {
            None => return Vec::new(),
            Some(lane) if lane.is_complete => lane.left = Some(now),
            Some(_) => return vec![id],
        }
        let mut older: Vec<_> =
            table.lanes.iter().filter(|(other, lane)| **other != id && lane.left.is_some()).collect();
        older.sort_by_key(|(_, lane)| lane.left);
        let mut kept = 0;
        let excess = older.into_iter().rev().filter(|(_, lane)| {
            kept += lane.backlog + WEIGHT;
            kept > limit || lane.is_late(now)
        });
        excess.map(|(id, _)| *id).collect()
    }

    /// Whether an upload needs `stream`. One without credit so far may need the current stream.
    pub(crate) fn need(&self, stream: &Outbox, is_current: bool) -> bool {
        let needs = |lane: &Lane| lane.is_on(stream) || is_current && lane.stream.is_none();
        self.0.lock().lanes.values().any(|lane| needs(lane) && !lane.is_late(Instant::now()))
    }

    /// Drops the uploads of a stream that has ended. Returns how many of them had no call that learns of it.
    pub(crate) fn end_stream(&self, stream: &Outbox, is_last: bool) -> usize {
        let mut missed = 0;
        self.0.lock().lanes.retain(|_, lane| {
            let is_gone = lane.is_on(stream) || is_last && lane.left.is_some();
            missed += usize::from(is_gone && lane.left.is_some());
            !is_gone
        });
        missed
    }
}

impl Lane {
    fn is_on(&self, stream: &Outbox) -> bool {
        self.stream.as_ref().is_some_and(|own| own.epoch() == stream.epoch())
    }

    fn is_late(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }

    fn is_ready(&self) -> bool {
        if self.chunks.is_empty() { self.is_complete } else { self.credit.is_left() }
    }

    fn take(&mut self, id: MessageId) -> Vec<Bytes> {
        let (mut pieces, mut joined, before) = (Vec::new(), BytesMut::new(), self.backlog);
        while before - self.backlog < PORTION
            && self.credit.is_left()
            && let Some(Chunk { message, cost }) = self.chunks.pop_front()
        {
            self.credit.spend(cost);
            self.backlog -= cost;
            if message.len() < JOINED {
                joined.extend_from_slice(&message);
            } else {
                pieces.extend([joined.split().freeze(), message]);
            }
        }
        if self.is_complete && self.chunks.is_empty() {
            Signal::DataEnd.write(id.to_wire(), &mut joined);
        } else if self.credit.report_blocked() {
            Signal::DataBlocked.write(id.to_wire(), &mut joined);
        }
        pieces.push(joined.freeze());
        pieces.retain(|piece| !piece.is_empty());
        pieces
    }
}

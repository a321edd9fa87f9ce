//! A channel's lanes, with running totals and indexes so that handling a chunk or credit never requires a
//! full scan.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::READ_AHEAD;
use super::lane::{Lane, LaneState};
use crate::id::MessageId;
use crate::link::outbox::Outbox;
use crate::util::ordered::{OrderedMap, OrderedSet};

#[derive(Default)]
pub(super) struct Lanes {
    by_id: OrderedMap<MessageId, Lane>,
    /// The unexpired lanes that have a deadline.
    by_deadline: BTreeSet<(Instant, MessageId)>,
    summary: Summary,
    opened_count: u64,
}

/// Totals and indexes over all lanes, which are updated whenever a lane changes.
#[derive(Default)]
pub(super) struct Summary {
    /// The number of bytes by which the node is behind.
    pub(super) backlog_bytes: usize,
    /// The total bytes of uploads whose calls have ended.
    pub(super) detached_bytes: usize,
    /// The total bytes that would be sent if every upload had one turn.
    pub(super) next_turn_bytes: usize,
    /// The number of running uploads that have unsent chunks.
    pub(super) busy: usize,
    sendable: OrderedSet<MessageId>,
    /// The uploads whose quorums are waiting for this node.
    pub(super) stalled: OrderedSet<MessageId>,
}

impl Lanes {
    pub(super) fn summary(&self) -> &Summary {
        &self.summary
    }

    pub(super) fn get(&self, id: MessageId) -> Option<&Lane> {
        self.by_id.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.by_id.values()
    }

    pub(super) fn ids_where(&self, predicate: &dyn Fn(&Lane) -> bool) -> Vec<MessageId> {
        self.by_id.iter().filter_map(|(id, lane)| predicate(lane).then_some(*id)).collect()
    }

    pub(super) fn open(&mut self, id: MessageId, deadline: Option<Instant>) {
        self.opened_count += 1;
        self.by_id.insert(id, Lane { number: self.opened_count, deadline, ..Lane::default() });
        if let Some(deadline) = deadline {
            self.by_deadline.insert((deadline, id));
        }
    }

    /// Applies `change` to a lane, or returns `None` if there is no such lane.
    pub(super) fn change<T>(&mut self, id: MessageId, change: impl FnOnce(&mut Lane) -> T) -> Option<T> {
        let lane = self.by_id.get_mut(&id)?;
        self.summary.subtract(id, lane);
        let result = change(lane);
        self.summary.add(id, lane);
        Some(result)
    }

    pub(super) fn remove(&mut self, id: MessageId) -> Option<Lane> {
        let lane = self.by_id.remove(&id)?;
        self.summary.subtract(id, &lane);
        if let Some(deadline) = lane.deadline {
            self.by_deadline.remove(&(deadline, id));
        }
        Some(lane)
    }

    /// Marks the lanes whose deadlines have passed as expired. Detached lanes are also removed, because they
    /// have no call to remove them.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(&(deadline, id)) = self.by_deadline.first().filter(|(deadline, _)| now >= *deadline) {
            self.by_deadline.remove(&(deadline, id));
            self.change(id, |lane| lane.has_expired = true);
            if self.by_id[&id].state == LaneState::Detached {
                self.remove(id);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// Returns the next lane after `previous` that can send on `stream`, in round-robin order.
    pub(super) fn next_sendable(&self, stream: &Outbox, previous: Option<MessageId>) -> Option<MessageId> {
        let sendable = &self.summary.sendable;
        let later = sendable.iter_from(previous.or_else(|| sendable.first_key())?).map(|(id, ())| *id);
        let later = later.skip_while(|id| Some(*id) == previous);
        later.chain(sendable.keys()).find(|id| self.by_id[id].uses_stream(stream))
    }
}

impl Summary {
    fn add(&mut self, id: MessageId, lane: &Lane) {
        if lane.stream.is_some() && lane.can_send() {
            self.sendable.insert(id, ());
        }
        if lane.state == LaneState::BlocksQuorum && !lane.has_expired {
            self.stalled.insert(id, ());
        }
        self.for_each_share(lane, |total, share| *total += share);
    }

    fn subtract(&mut self, id: MessageId, lane: &Lane) {
        self.sendable.remove(&id);
        self.stalled.remove(&id);
        self.for_each_share(lane, |total, share| *total -= share);
    }

    /// Calls `apply` once for each of the summary's totals, passing the total and `lane`'s contribution to
    /// it.
    fn for_each_share(&mut self, lane: &Lane, apply: impl Fn(&mut usize, usize)) {
        if lane.has_expired {
            return;
        }

        let backlog = match lane.state {
            // Do not count the read-ahead as backlog, because even the fastest node has that many bytes
            // waiting.
            LaneState::Running | LaneState::BlocksQuorum => lane.backlog_bytes.saturating_sub(READ_AHEAD),
            LaneState::BlocksCaller | LaneState::Detached => {
                lane.backlog_with_overhead() + lane.unconfirmed_bytes
            }
        };

        apply(&mut self.backlog_bytes, backlog);
        apply(&mut self.next_turn_bytes, lane.next_turn_bytes());
        match lane.state {
            LaneState::Running => apply(&mut self.busy, usize::from(lane.backlog_bytes > 0)),
            LaneState::BlocksQuorum | LaneState::BlocksCaller => {}
            LaneState::Detached => apply(&mut self.detached_bytes, lane.backlog_with_overhead()),
        }
    }
}

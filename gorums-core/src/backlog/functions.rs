//! A node's backlog of [`each`](crate::Each) functions that are still running after their calls have
//! succeeded.

use std::task::Waker;

use tokio::time::Instant;

use super::budget::{Event, Load};
use super::timer::SharedBacklog;
use super::{Backlog, Detach, Waits, Work};
use crate::util::ordered::{OrderedSet, sort_key};

pub(crate) type EachStragglers = SharedBacklog<Functions>;

/// Identifies one function in a node's backlog.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FunctionId(u64);

sort_key!(FunctionId, 64, |id| id.0);

#[derive(Default)]
pub(crate) struct Functions {
    /// The number of detached functions that are still running.
    detached: usize,
    /// The most recent call's `max_stragglers` setting.
    limit: usize,
    /// The functions that are still waiting for room in the backlog.
    without_room: OrderedSet<FunctionId>,
    last_id: FunctionId,
}

impl Backlog<Functions> {
    /// Adds a function to the backlog. `limit` is the call's `max_stragglers`, and `started` is the call's
    /// start time.
    pub(crate) fn add(&mut self, limit: usize, started: Instant, now: Instant) -> (FunctionId, Detach) {
        let id = FunctionId(self.work.last_id.0 + 1);
        self.work.last_id = id;
        self.work.limit = limit;

        let event = Event::Added { work: 1, started };
        let outcome = self.detach(id, Waits::UnlessLagging, Waker::noop(), event, now);
        if outcome == Detach::Blocked {
            self.work.without_room.insert(id, ());
        }
        (id, outcome)
    }

    /// Tries again to detach a blocked function. If the backlog is still full, `caller` is woken once there
    /// is room.
    pub(crate) fn retry(&mut self, id: FunctionId, caller: &Waker, now: Instant) -> Detach {
        if !self.work.without_room.contains_key(&id) {
            return Detach::Accepted;
        }
        self.detach(id, Waits::UnlessLagging, caller, Event::Other, now)
    }

    /// Removes a function that has finished or was dropped. The first blocked call takes over its slot,
    /// regardless of that call's own limit.
    pub(crate) fn remove(&mut self, id: FunctionId) {
        if self.work.without_room.remove(&id).is_some() {
            self.stop_waiting(id);
        } else if let Some(next) = self.blocked_calls.first_key() {
            self.work.without_room.remove(&next);
            self.stop_waiting(next);
        } else {
            self.work.detached -= 1;
        }
    }
}

impl Work for Functions {
    type Key = FunctionId;
    const NAME: &'static str = "each";

    fn load(&self) -> Load {
        Load { backlog: self.detached, backlog_limit: self.limit, ..Load::default() }
    }

    fn try_detach(&mut self, id: FunctionId) -> bool {
        let has_room = self.detached < self.limit;
        if has_room {
            self.detached += 1;
            self.without_room.remove(&id);
        }
        has_room
    }
}

//! The functions of [`each`](crate::Each) that keep running for one node after their calls have succeeded.

use std::task::Waker;

use tokio::time::Instant;

use super::budget::{Event, Load};
use super::timer::SharedBacklog;
use super::{Backlog, Detach, Waits, Work};
use crate::util::ordered::{OrderedSet, sort_key};

pub(crate) type EachStragglers = SharedBacklog<Functions>;

/// Identifies one function at a node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FunctionId(u64);

sort_key!(FunctionId, 64, |id| id.0);

#[derive(Default)]
pub(crate) struct Functions {
    /// How many functions are detached, and still running.
    detached: usize,
    /// The `max_stragglers` of the latest call.
    limit: usize,
    /// The functions that have had no room yet.
    without_room: OrderedSet<FunctionId>,
    last_id: FunctionId,
}

impl Backlog<Functions> {
    /// Adds a function whose call allows `limit` stragglers, and began at `started`.
    pub(crate) fn add(&mut self, limit: usize, started: Instant, now: Instant) -> (FunctionId, Detach) {
        let id = FunctionId(self.work.last_id.0 + 1);
        (self.work.last_id, self.work.limit) = (id, limit);
        let outcome =
            self.detach(id, Waits::UnlessLagging, Waker::noop(), Event::Added { work: 1, started }, now);
        if outcome == Detach::Blocked {
            self.work.without_room.insert(id, ());
        }
        (id, outcome)
    }

    /// Asks again for room for a function that was blocked. If there is still none, `caller` is woken when there is.
    pub(crate) fn retry(&mut self, id: FunctionId, caller: &Waker, now: Instant) -> Detach {
        if !self.work.without_room.contains_key(&id) {
            return Detach::Accepted;
        }
        self.detach(id, Waits::UnlessLagging, caller, Event::Other, now)
    }

    /// Removes a function that has ended or was dropped. Its place goes to the first call in line, whatever limit that call has.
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

//! The functions of [`each`](crate::Each) that keep running for one node after their calls have succeeded.

use std::collections::BTreeSet;

use super::budget::Load;
use super::timer::SharedBacklog;
use super::{Backlog, Work};

pub(crate) type EachStragglers = SharedBacklog<Functions>;

/// Identifies one function at a node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FunctionId(u64);

#[derive(Default)]
pub(crate) struct Functions {
    /// How many functions are detached, and still running.
    detached: usize,
    /// The `max_stragglers` of the latest call.
    limit: usize,
    /// The functions that have had no room yet.
    pub(crate) without_room: BTreeSet<FunctionId>,
    last_id: FunctionId,
}

impl Functions {
    /// Numbers a function whose call allows `limit` stragglers.
    pub(crate) fn next_id(&mut self, limit: usize) -> FunctionId {
        (self.last_id, self.limit) = (FunctionId(self.last_id.0 + 1), limit);
        self.last_id
    }
}

impl Backlog<Functions> {
    /// Removes a function that has ended or was dropped. Its place goes to the first call in line, whatever limit that call has.
    pub(crate) fn remove(&mut self, id: FunctionId) {
        if self.work.without_room.remove(&id) {
            self.stop_waiting(id);
        } else if let Some((&next, _)) = self.blocked_calls.first_key_value() {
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

    fn try_detach(&mut self, id: FunctionId, _: usize) -> bool {
        let has_room = self.detached < self.limit;
        if has_room {
            self.detached += 1;
            self.without_room.remove(&id);
        }
        has_room
    }
}

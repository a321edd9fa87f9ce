//! Limits how many functions of [`each`](crate::Each) keep running for one node after their calls have succeeded.
//!
//! At the limit, calls are blocked for as long as the [budget](crate::backlog::budget) of the node lasts.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use crate::backlog::budget::{Detach, Event, Load, Tolerance, WaitBudget};
use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct EachStragglers(Mutex<State>);

/// Identifies one straggler of `each` at a node: a function that is still running after its call has reached its
/// quorum.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FunctionId(u64);

#[derive(Default)]
struct State {
    /// How many functions have permission to outlive their calls, and are still running.
    running_stragglers: usize,
    /// The `max_stragglers` of the latest call.
    max_stragglers: usize,
    /// The wakers of the blocked calls, oldest first.
    blocked_callers: BTreeMap<FunctionId, Waker>,
    last_id: FunctionId,
    budget: WaitBudget,
}

impl EachStragglers {
    /// Registers a straggler whose call began at `call_started`; `None` if the node lags. Use [`try_detach`](Self::try_detach) to learn whether there is
    /// room for it, and always [remove](Self::remove) it in the end.
    pub(crate) fn add_straggler(
        &self,
        max_stragglers: usize,
        short_pauses: bool,
        call_started: Instant,
        round_trip: Duration,
    ) -> Option<FunctionId> {
        let mut state = self.0.lock();
        if max_stragglers == 0 || state.is_lagging() {
            return None;
        }
        (state.last_id, state.max_stragglers) = (FunctionId(state.last_id.0 + 1), max_stragglers);
        let id = state.last_id;
        if state.running_stragglers < max_stragglers {
            state.running_stragglers += 1;
        } else {
            state.blocked_callers.insert(id, Waker::noop().clone());
        }
        state.budget.set_tolerance(Tolerance::FUNCTIONS.or_short_pauses(short_pauses));
        state.budget.set_round_trip(round_trip);
        state.update_budget(Event::Added { work: 1, started: call_started });
        Some(id)
    }

    /// Whether a function may go on without its call. If the call is blocked, `caller` is woken when there is room.
    pub(crate) fn try_detach(&self, id: FunctionId, caller: &Waker) -> Detach {
        let mut state = self.0.lock();
        let Some(waker) = state.blocked_callers.get_mut(&id) else { return Detach::Accepted };
        waker.clone_from(caller);
        state.update_budget(Event::Other);
        state.budget.try_begin_lag(Instant::now());
        if state.budget.is_lagging() { Detach::Dropped } else { Detach::Blocked }
    }

    /// Removes a function that has ended or was dropped, and gives its room to the oldest blocked call.
    pub(crate) fn remove(&self, id: FunctionId, has_succeeded: bool) {
        let mut state = self.0.lock();
        let mut admitted = None;
        if state.blocked_callers.remove(&id).is_none() {
            debug_assert!(state.running_stragglers > 0, "a function was removed twice");
            admitted = state.blocked_callers.pop_first();
            state.running_stragglers -= usize::from(admitted.is_none());
        }
        state.update_budget(if has_succeeded { Event::Taken(1) } else { Event::Other });
        drop(state);
        if let Some((_, caller)) = admitted {
            caller.wake();
        }
    }

    pub(crate) fn is_lagging(&self) -> bool {
        self.0.lock().is_lagging()
    }
}

impl State {
    fn update_budget(&mut self, event: Event) {
        let load = Load {
            backlog: self.running_stragglers,
            backlog_limit: self.max_stragglers,
            has_blocked_calls: !self.blocked_callers.is_empty(),
        };
        let now = Instant::now();
        self.budget.update(event, load, now);
        self.budget.try_end_lag(now);
    }

    fn is_lagging(&mut self) -> bool {
        self.budget.is_lagging() && !self.budget.try_end_lag(Instant::now())
    }
}

//! Tracks a call with a [balanced](super::Stage::balanced) stage: reports its requests to the method's
//! [balancer](crate::balance), and decides when to hedge.

use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use super::rank::Rank;
use super::selection::{Order, Selection};
use crate::balance::{Balancer, Candidate, LATE_MULTIPLE, Outcome, SharedBalancer, Turns};
use crate::id::NodeId;
use crate::util::ordered::sort_by_key;

/// The shortest hedge delay, which is the resolution of Tokio's timers.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(1);
/// The last hedge is not charged to the hedge budget, so it is sent only after this multiple of the typical
/// latency, and no sooner than [`MIN_LAST_HEDGE_DELAY`]. Its delay is capped at half of the call's timeout.
const LAST_HEDGE_MULTIPLE: u32 = 10;
/// The minimum delay before the last hedge. This is half of the default timeout, so that a call with a longer
/// timeout, or none, routes around a hung node as quickly as a default call does.
const MIN_LAST_HEDGE_DELAY: Duration = Duration::from_millis(2_500);

/// The load-balancing state of one call. Dropping it ends the call's pending requests in the balancer.
pub(in crate::call) struct BalancedCall {
    balancer: SharedBalancer,
    /// One entry for each of the call's nodes.
    requests: SmallVec<[Request; 8]>,
    round_started_at: Instant,
    deadline: Option<Instant>,
}

struct Request {
    node: Candidate,
    /// `None` unless the request is pending.
    sent_at: Option<Instant>,
}

/// The delays from the start of a round until a call hedges.
struct HedgeDelays {
    /// When the call becomes late and may use the hedge budget. `None` until the method has received a reply.
    first: Option<Duration>,
    /// When the call asks all remaining nodes.
    last: Duration,
}

impl BalancedCall {
    pub(super) fn new(
        balancer: SharedBalancer,
        ids: &[NodeId],
        ranks: &[Rank<'_>],
        now: Instant,
        deadline: Option<Instant>,
    ) -> Self {
        let mut requests = SmallVec::with_capacity(ids.len());
        for (id, rank) in ids.iter().zip(ranks) {
            // Connecting measures the round-trip time, so the balancer can identify distant nodes without
            // sending them a request.
            rank.connect_if_idle();
            let node =
                Candidate { id: *id, round_trip: rank.round_trip(), opened_streams: rank.opened_streams() };
            requests.push(Request { node, sent_at: None });
        }
        Self { balancer, requests, round_started_at: now, deadline }
    }

    /// Sorts the node indices in `order` by their position in the round robin, for a call whose first stage
    /// has `width` nodes. Pass the result to [`take_turns`](Self::take_turns).
    pub(super) fn sort_by_turn(&self, order: &mut [usize], width: usize) -> Turns {
        let candidates: SmallVec<[_; 8]> = order.iter().map(|index| self.requests[*index].node).collect();
        let mut turns = self.balancer.lock().turns(&candidates, width, self.round_started_at);

        let mut paired: SmallVec<[_; 8]> = order.iter().copied().zip(turns.iter().copied()).collect();
        sort_by_key(&mut paired, |(_, turn)| turn.due_in);
        for (position, (index, turn)) in paired.into_iter().enumerate() {
            order[position] = index;
            turns[position] = turn;
        }
        turns
    }

    /// Records that the nodes in `first_stage` have taken their turns.
    pub(super) fn take_turns(&self, turns: &Turns, first_stage: &[usize]) {
        let is_chosen =
            |turn: usize| first_stage.iter().any(|index| self.requests[*index].node.id == turns[turn].id);
        self.balancer.lock().advance(turns, &is_chosen);
    }

    pub(super) fn begin_requests(&mut self, nodes: &[usize], now: Instant) {
        let mut balancer = self.balancer.lock();
        for index in nodes {
            let request = &mut self.requests[*index];
            if request.sent_at.is_none() {
                request.sent_at = Some(now);
                balancer.begin_request(request.node.id, now);
            }
        }
    }

    /// Records a node's reply or error. Does nothing if the node was not asked.
    pub(in crate::call) fn end_request(&mut self, index: usize, has_succeeded: bool) {
        let request = &mut self.requests[index];
        let Some(sent_at) = request.sent_at.take() else { return };

        let outcome = if has_succeeded { Outcome::Replied } else { Outcome::Failed };
        self.balancer.lock().end_request(request.node, sent_at, outcome, Instant::now());
    }

    /// Starts a round, and returns when the call should first consider a hedge.
    pub(super) fn begin_round(&mut self, now: Instant) -> Option<Instant> {
        self.round_started_at = now;
        // No request has been sent yet, so round trips are not included here. `hedge` accounts for them
        // later.
        now.checked_add(self.delays(&self.balancer.lock()).next_after(Duration::ZERO))
    }

    /// Adds nodes to the `selection` if the call is late. Returns when to check again.
    ///
    /// The delays are recomputed each time. If all nodes have slowed down since the call started, the call is
    /// not late, and a hedge would only add to their load.
    pub(super) fn hedge(&self, selection: &mut Selection, now: Instant) -> Option<Instant> {
        let mut balancer = self.balancer.lock();
        let delays = self.delays(&balancer);
        let elapsed = now - self.round_started_at;

        if elapsed >= delays.last {
            return self.select_last_hedge(selection, &mut balancer, now);
        }

        let is_late = delays.first.is_some_and(|first| elapsed >= first);
        if is_late && balancer.try_take_hedge(now) {
            selection.raise_wanted_node_count(1);
        }
        self.round_started_at.checked_add(delays.next_after(elapsed))
    }

    /// Selects all remaining nodes that may help the call finish in time. Returns when to reconsider the
    /// nodes that were not selected.
    ///
    /// Under overload, every call outlasts half of its timeout, and asking all nodes would multiply the load.
    fn select_last_hedge(
        &self,
        selection: &mut Selection,
        balancer: &mut Balancer,
        now: Instant,
    ) -> Option<Instant> {
        let elapsed = now - self.round_started_at;
        let time_left = self.deadline.map_or(Duration::MAX, |deadline| deadline - now);
        let timeout = elapsed.saturating_add(time_left);

        // If the nodes that were asked are still replying to other calls, this call's requests are probably
        // just queued. The other nodes' queues may be growing too, so ask those nodes only if they are
        // clearly faster.
        let is_replying = |request: &Request| {
            request.sent_at.is_none_or(|sent_at| balancer.has_replied_since(request.node.id, sent_at))
        };
        let max_latency = if self.requests.iter().all(is_replying) { time_left / 2 } else { time_left };

        let mut helpful = Order::new();
        let mut doubtful = Order::new();
        for index in selection.unasked() {
            let node = self.requests[*index].node;
            match balancer.recent_latency(node, now).filter(|latency| *latency > max_latency) {
                None => helpful.push(*index),
                // Skip this node. Its recent latency is within the timeout, and the call has not yet taken
                // longer than that, so the pending requests may still finish in time.
                Some(latency) if (elapsed..timeout).contains(&latency) => {}
                Some(_) if balancer.has_pending_requests(node.id) => {}
                Some(_) => doubtful.push(*index),
            }
        }

        // An idle node that was slow may have recovered. If it has not, asking it only delays later calls.
        if !doubtful.is_empty() && balancer.try_take_hedge(now) {
            helpful.extend_from_slice(&doubtful);
        }

        if helpful.len() == selection.unasked_count() {
            // Removing the limit also lets a call that retries in rounds ask the failed nodes again.
            selection.raise_wanted_node_count(usize::MAX);
            return None;
        }

        for index in &helpful {
            selection.ask_next(*index);
        }
        selection.raise_wanted_node_count(helpful.len());

        let pause = time_left / 2;
        now.checked_add(pause).filter(|_| pause >= MIN_HEDGE_DELAY)
    }

    fn delays(&self, balancer: &Balancer) -> HedgeDelays {
        let pending = self.requests.iter().filter(|request| request.sent_at.is_some());
        let round_trip = pending.map(|request| request.node.round_trip).max().unwrap_or_default();
        let typical = balancer.typical_latency(round_trip);

        // Guarantee G2 depends on the last hedge, so do not let an outdated average postpone it.
        let current = typical.filter(|_| balancer.has_recent_reply(self.round_started_at));
        let mut last =
            current.unwrap_or_default().saturating_mul(LAST_HEDGE_MULTIPLE).max(MIN_LAST_HEDGE_DELAY);
        if let Some(deadline) = self.deadline {
            last = last.min((deadline - self.round_started_at) / 2);
        }

        let first = typical.map(|typical| typical.saturating_mul(LATE_MULTIPLE).max(MIN_HEDGE_DELAY));
        HedgeDelays { first, last }
    }
}

impl Drop for BalancedCall {
    fn drop(&mut self) {
        if self.requests.iter().all(|request| request.sent_at.is_none()) {
            return;
        }

        let now = Instant::now();
        let mut balancer = self.balancer.lock();
        let delays = self.delays(&balancer);
        let late_after = delays.first.map_or(delays.last, |first| first.min(delays.last));

        for request in &self.requests {
            let Some(sent_at) = request.sent_at else { continue };
            let outcome = if now - sent_at >= late_after { Outcome::Failed } else { Outcome::Abandoned };
            balancer.end_request(request.node, sent_at, outcome, now);
        }
    }
}

impl HedgeDelays {
    /// Returns the time of the next check, given a check at `elapsed`. Both are measured from the start of
    /// the round. Once a call is late, its checks back off exponentially.
    fn next_after(&self, elapsed: Duration) -> Duration {
        let first = self.first.unwrap_or(MIN_HEDGE_DELAY);
        let next = if elapsed < first { first } else { elapsed.saturating_mul(2) };
        next.min(self.last)
    }
}

#[cfg(test)]
mod tests;

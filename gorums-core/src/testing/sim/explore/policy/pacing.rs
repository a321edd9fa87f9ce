//! Starts a workload's operations, and decides when the exploration is over.
//!
//! Few operations run at a time. If many overlapped, one would repair the damage done to another, and most
//! results would be linearizable anyway.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::focus::Focus;
use super::release::Until;
use super::{Hosts, Policy};
use crate::testing::sim::explore::Next;
use crate::testing::sim::explore::observer::Call;
use crate::testing::sim::explore::pacer::Pacer;
use crate::testing::sim::explore::plan::{Milestone, Operation};
use crate::testing::sim::trace::HostId;

/// A run aims for one successful operation per this much of the nemesis's duration.
const TIME_PER_SUCCESS: Duration = Duration::from_millis(300);
/// Bounds that number. Several short runs find more than one long run, and shrink better.
const SUCCESSES: RangeInclusive<usize> = 10..=40;
/// A run also ends once it has started this many operations, or delivered this many messages, for each
/// success that it aims for. See [`Policy::counted_messages`].
const OPERATIONS_PER_SUCCESS: usize = 3;
const MESSAGES_PER_SUCCESS: usize = 50;
/// An operation that has taken this long is stuck, and no longer keeps others from starting.
const STUCK: Duration = Duration::from_millis(200);
/// A stranded client's operation counts as stuck after this long. By then, the requests that were not held have
/// arrived.
const STRANDED: Duration = Duration::from_millis(12);
/// The range for the time between the starts of concurrent operations, which is about one round trip.
const SHORTEST_GAP: Duration = Duration::from_millis(1);
const LONGEST_GAP: Duration = Duration::from_millis(25);
/// The longest pause after a success. The next operation should start before stragglers arrive.
const SHORT_PAUSE: Duration = Duration::from_millis(4);
/// The probability of a long pause instead, in which timers and background work can run.
const LONG_PAUSE_SHARE: f64 = 0.05;
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause after a failure. It grows with each further failure, so that the operations last through
/// a slow failover.
const BACKOFF: Duration = Duration::from_millis(60);
/// After this many failed writes in a row, most operations are reads. Every ambiguous write makes the history
/// harder to check.
const WRITE_ATTEMPTS: u32 = 2;
/// The share of writes after those failures, while hiding suspects, and while exposing them.
const FAILING_WRITE_SHARE: f64 = 0.25;
const HIDING_WRITE_SHARE: f64 = 0.9;
const EXPOSING_WRITE_SHARE: f64 = 0.15;

pub(super) struct Pacing {
    running: BTreeMap<HostId, Running>,
    started: usize,
    /// The earliest time for the next operation. Once set, it is always in the future, so that operations
    /// start before anything else happens at their instant, as they do in a replay.
    next_start: Duration,
    last_writer: Option<HostId>,
    /// How many reads and how many writes have failed in a row. They are counted separately, because a lease
    /// may keep reads working during a failover.
    failures: [u32; 2],
    /// When the exploration began, and when an operation first succeeded.
    began: Duration,
    first_success: Option<Duration>,
    /// How many messages have arrived.
    messages: usize,
    /// How many of them operations have prompted since the first success. A slow start does not count.
    prompted_messages: usize,
}

struct Running {
    began: Duration,
    is_write: bool,
    has_sent_round: bool,
}

impl Pacing {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            running: BTreeMap::new(),
            started: 0,
            next_start: now + LONGEST_GAP,
            last_writer: None,
            failures: [0; 2],
            began: now,
            first_success: None,
            messages: 0,
            prompted_messages: 0,
        }
    }

    /// Returns whether this is the first round of a client's operation.
    pub(super) fn record_round(&mut self, caller: HostId) -> bool {
        self.running
            .get_mut(&caller)
            .is_some_and(|running| !std::mem::replace(&mut running.has_sent_round, true))
    }

    pub(super) fn record_call(&mut self, call: &Call) {
        if matches!(call.milestone, Milestone::RequestReceived | Milestone::ReplyReceived) {
            self.messages += 1;
            self.prompted_messages += usize::from(call.is_prompted && self.first_success.is_some());
        }
    }

    pub(super) fn is_writing(&self, client: HostId) -> bool {
        self.running.get(&client).is_some_and(|running| running.is_write)
    }

    pub(super) fn failures(&self, is_write: bool) -> u32 {
        self.failures[usize::from(is_write)]
    }

    pub(super) fn has_write(&self) -> bool {
        self.running.values().any(|running| running.is_write)
    }
}

impl Policy<'_> {
    pub(super) fn pace(&mut self) -> Next {
        let Some(pacer) = self.context.pacer.as_deref() else { return Next::Wait(Duration::MAX) };
        if self.now < self.pacing.next_start {
            return Next::Wait(self.pacing.next_start);
        }
        if self.is_over() {
            return Next::Finish;
        }

        self.pacing.next_start = self.now + self.dice.time(SHORTEST_GAP, LONGEST_GAP);
        if let Some(operation) = self.has_room().then(|| self.draw_operation(pacer)).flatten() {
            return Next::Start(operation);
        }

        // The end of an operation sets a new time, so there is no need to check often.
        self.pacing.next_start = self.now + LONGEST_GAP;
        Next::Wait(self.pacing.next_start)
    }

    /// Schedules the next operation, and returns when the one that has ended began.
    pub(super) fn record_end(&mut self, operation: &Operation, has_succeeded: bool) -> Duration {
        if has_succeeded {
            self.pacing.first_success.get_or_insert(self.now);
        }

        let failures = &mut self.pacing.failures[usize::from(operation.is_write)];
        *failures = if has_succeeded { 0 } else { *failures + 1 };

        let pause = if !has_succeeded {
            let longest = BACKOFF * *failures;
            self.dice.time(longest / 10, longest)
        } else if self.dice.chance(LONG_PAUSE_SHARE) {
            self.dice.time(LONGEST_GAP, LONG_PAUSE)
        } else {
            self.dice.time(SHORTEST_GAP, SHORT_PAUSE)
        };
        self.pacing.next_start = self.now + pause;

        self.pacing.running.remove(&operation.client).map_or(self.now, |running| running.began)
    }

    fn is_over(&self) -> bool {
        let goal = self.context.permissions.duration().as_millis() / TIME_PER_SUCCESS.as_millis();
        let goal = usize::try_from(goal).unwrap_or(usize::MAX).clamp(*SUCCESSES.start(), *SUCCESSES.end());

        // If suspects are still being hidden or exposed, continue so that a client can observe their state.
        let is_done = self.successes >= goal && (!self.focus.is_set() || self.successes >= 2 * goal);
        is_done
            || self.pacing.started >= goal * OPERATIONS_PER_SUCCESS
            || self.counted_messages() >= goal * MESSAGES_PER_SUCCESS
    }

    /// Returns the number of messages that count towards the run's limit. Unprompted ones only count once the
    /// service has been up for as long as the nemesis would last, because an ordinary run has as many.
    fn counted_messages(&self) -> usize {
        let Pacing { began, first_success, messages, prompted_messages, .. } = self.pacing;
        let elapsed = self.now.saturating_sub(first_success.unwrap_or(began));
        if elapsed < self.context.permissions.duration() { prompted_messages } else { messages }
    }

    fn has_room(&self) -> bool {
        if self.holds.iter().any(|open| open.until == Until::Abandoned { is_alone: true }) {
            return false;
        }

        let is_active = |(client, running): &(&HostId, &Running)| {
            self.now < running.began + if self.is_stranded(**client) { STRANDED } else { STUCK }
        };
        let active = self.pacing.running.iter().filter(is_active).count();
        let is_sequential = self.focus.is_exposing() || self.focus.writer().is_some();
        let concurrency = if is_sequential { 1 } else { self.rates.concurrency };

        // Keep some clients idle during a stall, so that they still have outdated state afterwards. Splits
        // need them all, because many get stuck at an isolated leader.
        let unstranded = self.pacing.running.keys().filter(|client| !self.is_stranded(**client)).count();
        active < concurrency
            && (unstranded <= self.rates.concurrency || self.is_stalled() || self.uses_splits())
    }

    fn draw_operation(&mut self, pacer: &Pacer) -> Option<Operation> {
        let is_idle = |client: &HostId| {
            pacer.clients[client].is_ready.get() && !self.pacing.running.contains_key(client)
        };
        let idle: Hosts = pacer.clients.keys().copied().filter(is_idle).collect();
        let readers: Hosts = idle.iter().copied().filter(|client| pacer.clients[client].reads > 0).collect();
        let writers: Hosts = idle.iter().copied().filter(|client| pacer.clients[client].writes > 0).collect();

        let is_write = readers.is_empty() || (!writers.is_empty() && self.dice.chance(self.write_share()));
        let client = self.draw_client(if is_write { &writers } else { &readers })?;
        let kinds = if is_write { pacer.clients[&client].writes } else { pacer.clients[&client].reads };

        self.pacing.started += 1;
        self.pacing.running.insert(client, Running { began: self.now, is_write, has_sent_round: false });
        if is_write {
            self.pacing.last_writer = Some(client);
        }

        let kind = self.dice.0.usize(..kinds);
        Some(Operation {
            number: self.pacing.started,
            client,
            is_write,
            kind,
            delay: Duration::ZERO,
            ends_before: None,
        })
    }

    fn write_share(&self) -> f64 {
        match self.focus {
            // If reads fail too, the service is probably down, and writes get rarer for as long as it is.
            _ if self.pacing.failures(true) >= WRITE_ATTEMPTS => {
                FAILING_WRITE_SHARE / f64::from(self.pacing.failures(false).max(1))
            }
            Focus::Hide { .. } => HIDING_WRITE_SHARE,
            Focus::Expose { .. } => EXPOSING_WRITE_SHARE,
            Focus::None => self.rates.write,
        }
    }

    fn draw_client(&mut self, candidates: &Hosts) -> Option<HostId> {
        let last_writer: Hosts = self.pacing.last_writer.into_iter().collect();
        let preferred = match self.focus {
            Focus::Hide { writer: Some(writer), .. } => [writer].into(),
            Focus::Expose { .. } => candidates - &last_writer,
            _ if self.dice.chance(self.rates.same_client) => last_writer,
            _ => Hosts::new(),
        };
        self.dice.pick(candidates, 1, |client| preferred.contains(client)).pop_first()
    }
}

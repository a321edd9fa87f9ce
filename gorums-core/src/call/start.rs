//! How a call starts: it is registered, and its request is encoded and offered to the queue of each node. None of this waits.

use std::mem;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;

use crate::call::description::Description;
use crate::call::expiry::Expiry;
use crate::call::flight::{Counts, Flight, INLINE_PLACES, Kind, Phase, Places};
use crate::call::intercept::{Override, ReplyChain};
use crate::call::observed::{CallTelemetry, inject_trace_context};
use crate::call::request::{Timing, offer};
use crate::call::schedule::{Attempts, Schedule};
use crate::call::scheduler::Scheduler;
use crate::call::stage::{Rank, WouldDecide};
use crate::call::typed::Call;
use crate::error::Fault;
use crate::id::MessageId;
use crate::link::calls::entry::{Entry, Mode};
use crate::link::calls::options::Timeout;
use crate::link::ids::Target;
use crate::link::node::Node;
use crate::link::node::members::Targets;
use crate::link::queue::Awaits;
use crate::quorum::tally::{Quorum, Tally};

impl<Req, Resp> Description<Req, Resp> {
    /// Starts a call with one reply from each node, and reports each reply as it arrives.
    #[inline]
    pub(crate) fn start_unary(&mut self) -> Call<Resp> {
        self.start_with_rule(None, false, &|_, _| None)
    }

    /// Starts a call with one reply from each node. `quorum` is set if the rule only counts successes. If `wakes_once` is
    /// set too, no reply is reported before the call is decided.
    #[inline]
    pub(crate) fn start_with_rule(
        &mut self,
        quorum: Option<Quorum>,
        wakes_once: bool,
        rule: WouldDecide<'_>,
    ) -> Call<Resp> {
        let overrides = self.prepare();
        if (self.stage.is_some() || self.options.retry.is_some())
            && let Some(call) = self.start_with_stages_or_retries(&overrides, quorum, rule)
        {
            return call;
        }
        let intercepts_replies = self.interceptors.as_ref().is_some_and(|chain| chain.intercepts_replies());
        let mode = match quorum.filter(|_| wakes_once && !intercepts_replies) {
            Some(quorum) => Mode::Counted(Tally::new(quorum, self.node_count())),
            None => Mode::Each,
        };
        self.start(Kind::Unary, mode, &overrides)
    }

    /// Starts a call with stages or retries. `None` if it needs neither.
    #[inline(never)]
    fn start_with_stages_or_retries(
        &mut self,
        overrides: &[Override<Req>],
        quorum: Option<Quorum>,
        rule: WouldDecide<'_>,
    ) -> Option<Call<Resp>> {
        if let Some(stage) = self.stage.take() {
            let requests = self.prepare_requests(self.targets.has_local_node(), overrides);
            let ranks: SmallVec<[_; 8]> = self.targets.iter().map(Rank::of).collect();
            let has_request = |index| requests.has_request_for(Target::at(index));
            let now = Instant::now();
            let (selection, hedge) = self
                .targets
                .with_ids(|ids| stage.select_first_stage(ids, &ranks, &has_request, (quorum, rule), now));
            drop(ranks);
            let mut call = self.unregistered_call(Kind::Unary, now);
            self.register(&mut call.flight, Mode::Each, |entry| {
                entry.hold_for_later_stage(
                    selection.first_and_later_stages().1.iter().copied().map(Target::at),
                );
            });
            let scheduler = Scheduler::staged(selection, hedge, call.flight.started, call.flight.deadline());
            let attempts = Attempts::staged(scheduler, requests, &mut call.flight);
            call.schedule = Some(Box::new(Schedule::Attempts(attempts)));
            return Some(call);
        }
        let retry = *self
            .options
            .retry
            .as_deref()
            .filter(|retry| retry.has_retries_or_attempt_timeout() && self.node_count() > 0)?;
        let scheduler = Scheduler::retried(retry, self.targets.get(0).channel().pool().options().jitter_seed);
        let mut call = self.start(Kind::Unary, Mode::Each, overrides);
        let requests = self.prepare_requests(call.flight.targets.has_local_node(), overrides);
        call.schedule =
            Some(Box::new(Schedule::Attempts(Attempts::retried(scheduler, requests, &call.flight))));
        Some(call)
    }

    /// Starts a call with any number of replies from each node.
    pub(crate) fn start_streaming(&mut self) -> Call<Resp> {
        let overrides = self.prepare();
        self.start(Kind::Streaming, Mode::Streaming { mailbox: self.options.mailbox }, &overrides)
    }

    /// Applies the order key, begins to observe the call, and runs the interceptors of its request. Returns their changes for
    /// each node; nothing if there are no interceptors.
    ///
    /// Must be called before the call is registered, because interceptors are code of the user.
    #[inline]
    pub(super) fn prepare(&mut self) -> Vec<Override<Req>> {
        if let Some(key) = self.options.order_key {
            self.targets = self.targets.with_order_key(key);
        }
        self.telemetry = CallTelemetry::start_if_enabled(&self.targets, self.method);
        inject_trace_context(&self.targets, self.telemetry.as_deref(), &mut self.options.metadata);
        let Some(chain) = &mut self.interceptors else { return Vec::new() };
        self.targets.iter().map(|node| chain.intercept_request(node, &self.request, &self.options)).collect()
    }

    /// Registers a [prepared](Self::prepare) call, and offers its request to its nodes.
    #[inline]
    pub(super) fn start(&mut self, kind: Kind, mode: Mode, overrides: &[Override<Req>]) -> Call<Resp> {
        let (now, timeout) = (Instant::now(), self.timeout());
        let omitted = match &mode {
            Mode::Counted(tally) => self.lagging_nodes_to_skip(tally.needed(), overrides, now),
            Mode::Each | Mode::Handover(_) | Mode::Streaming { .. } => SmallVec::new(),
        };
        let mut call = self.unregistered_call(kind, now);
        let flight = &mut call.flight;
        self.register(flight, mode, |entry| omitted.iter().for_each(|target| entry.skip_lagging(*target)));
        if let Some(id) = flight.id() {
            let recipients = Recipients { targets: &flight.targets, overrides, lagging_targets: &omitted };
            let on_refusal = |node: &Node, fault| node.channel().fail(id, fault);
            let timing = match flight.deadline() {
                deadline @ Some(_) if !flight.expiry.is_linked_to_handler() => {
                    Timing { deadline, now, timeout }
                }
                deadline => Timing::new(deadline, now),
            };
            flight.queue_places = self.offer(id, kind.awaits(), timing, recipients, on_refusal);
            flight.unasked_targets = omitted;
        } else {
            flight.set_recipients_of_refused(&|target| !is_skipped(overrides, target.index()));
        }
        call
    }

    /// The lagging nodes, if at least `needed` other nodes are responsive. Otherwise none, so that all nodes are asked.
    #[inline]
    fn lagging_nodes_to_skip(
        &self,
        needed: usize,
        overrides: &[Override<Req>],
        now: Instant,
    ) -> SmallVec<[Target; 2]> {
        let (mut lagging, mut responsive) = (SmallVec::new(), 0);
        if !self.targets.iter().any(|node| node.channel().is_lagging()) {
            return lagging;
        }
        for (index, node) in self.targets.iter().enumerate() {
            if is_skipped(overrides, index) {
                continue;
            }
            if node.channel().is_lagging() {
                lagging.push(Target::at(index));
            } else if node.channel().is_responsive(now) && !node.counters().has_failed_lately(now) {
                responsive += 1;
            }
        }
        if responsive < needed { SmallVec::new() } else { lagging }
    }

    /// The deadline that the call's own options give, before a calling handler shortens it.
    #[inline]
    pub(super) fn deadline_from_options(&self, now: Instant) -> Option<Instant> {
        now.checked_add(self.timeout()?)
    }

    #[inline]
    fn timeout(&self) -> Option<Duration> {
        match self.options.timeout {
            None => Some(self.targets.pool().map_or(Duration::ZERO, |pool| pool.options().timeout)),
            Some(Timeout::After(timeout)) => Some(timeout),
            Some(Timeout::Never) => None,
        }
    }

    /// Creates the call, which takes the targets. It has yet to be [registered](Self::register).
    #[inline]
    pub(super) fn unregistered_call(&mut self, kind: Kind, now: Instant) -> Call<Resp> {
        let chain = self.interceptors.take().filter(|chain| chain.intercepts_replies());
        Call {
            flight: Flight {
                phase: Phase::Finished,
                #[cfg(feature = "testing")]
                registered_id: None,
                kind,
                expiry: Expiry::new(self.deadline_from_options(now), kind != Kind::OneWay),
                targets: mem::take(&mut self.targets),
                method: self.method.name(),
                started: now,
                result_counts: Counts::default(),
                queue_places: Places::new(),
                unasked_targets: SmallVec::new(),
                pending_detach: None,
                admission_ticket: None,
                telemetry: self.telemetry.take(),
            },
            decode_reply: self.method.response.open,
            interceptors: chain.map(|chain| chain as Box<dyn ReplyChain<Resp>>),
            schedule: None,
        }
    }

    /// Gives the call its entry in the table of calls, without sending anything. `init_entry` can adjust the entry.
    #[inline]
    pub(super) fn register(&self, flight: &mut Flight, mode: Mode, init_entry: impl FnOnce(&mut Entry)) {
        flight.register_or_refuse(mode, self.options.essential == Some(true), init_entry);
    }

    /// Offers the request to its recipients. Returns its places in their queues. Nodes without an override share one encoding.
    pub(super) fn offer(
        &self,
        id: MessageId,
        awaits: Awaits,
        timing: Timing,
        Recipients { targets, overrides, lagging_targets: omitted }: Recipients<'_, Req>,
        mut on_refusal: impl FnMut(&Node, Fault),
    ) -> Places {
        let (template, now) = (self.request_template(), timing.now);
        let outgoing = |body| template.build_request(id, body, awaits, timing);
        let mut shared = None;
        let mut offer_to = |index: usize, node: &Node| {
            let node_override = overrides.get(index).filter(|node_override| !node_override.is_unchanged());
            if node_override.is_some() || node.channel().is_local() {
                return offer(
                    node,
                    &mut outgoing(self.body_for_one_node(id, timing, node, node_override)?),
                    now,
                );
            }
            let request = match &mut shared {
                Some(shared) => shared,
                None => shared.insert(outgoing(self.encoded_body(id, timing, node, None)?)),
            };
            offer(node, request, now)
        };
        let mut places = match targets.len() {
            // For few nodes, initialize a fixed-size array, which is faster than the `memset` that a variable length
            // needs.
            len @ ..=INLINE_PLACES => Places::from_buf_and_len([None; INLINE_PLACES], len),
            len => Places::from_elem(None, len),
        };
        for (index, (node, place)) in targets.iter().zip(&mut places).enumerate() {
            if omitted.is_empty() || !omitted.contains(&Target::at(index)) {
                match offer_to(index, node) {
                    Ok(given) => *place = given,
                    Err(fault) => on_refusal(node, fault),
                }
            }
        }
        if let Some(shared) = shared {
            shared.body.recycle();
        }
        places
    }
}

/// Whether an interceptor has decided that the node at `index` gets no request.
#[inline]
fn is_skipped<Req>(overrides: &[Override<Req>], index: usize) -> bool {
    overrides.get(index).is_some_and(|node_override| node_override.skipped)
}

/// The nodes to which a request is offered.
pub(super) struct Recipients<'a, Req> {
    pub(super) targets: &'a Targets,
    pub(super) overrides: &'a [Override<Req>],
    /// Targets that get no request because they lag.
    pub(super) lagging_targets: &'a [Target],
}

//! Starts a call: registers it, encodes its request, and offers the request to each node's queue. None of
//! these steps waits.

use std::mem;
use std::sync::{Arc, Once};
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::call::expiry::Expiry;
use crate::call::failover::{Fallbacks, is_likely_to_answer, postpone_first_node_if_long_down};
use crate::call::flight::{Flight, INLINE_PLACES, Kind, Places};
use crate::call::observed::{CallTelemetry, inject_trace_context};
use crate::call::prepared::PreparedRequests;
use crate::call::reader::Reader;
use crate::call::request::{CallRequests, Template, Timing, offer};
use crate::call::schedule::{Attempts, Batches, Schedule};
use crate::call::scheduler::Scheduler;
use crate::call::stage::{NO_RULE, Rank, Stage, StageContext, Stages, WouldDecide};
use crate::error::{Fault, NodeErrorKind, never_sent};
use crate::id::MessageId;
use crate::link::calls::entry::{Entry, Mode};
use crate::link::calls::options::{CallOptions, Timeout};
use crate::link::ids::Target;
use crate::link::node::Node;
use crate::link::node::members::{Members, Targets};
use crate::link::queue::{Awaits, Outgoing, Overflow};
use crate::method::MethodInfo;
use crate::quorum::tally::{Quorum, Tally};
use crate::quorum::{QuorumRule, absent};
use crate::util::outlined::Outlined;

/// Everything needed to start a call, except for its request and interceptors. It has no type parameters, so
/// the code that starts calls is compiled only once.
pub(crate) struct Setup {
    pub(crate) targets: Targets,
    pub(crate) method: &'static MethodInfo,
    /// The options that were set on the call itself. `prepare` adds the inherited ones.
    pub(crate) options: CallOptions,
    /// The call's span and metrics, set by `prepare`. `None` if neither is enabled.
    pub(super) telemetry: Outlined<Box<CallTelemetry>>,
    /// Set if the call initially asks only some nodes.
    staging: Option<Box<Staging>>,
    pub(super) is_sent_eagerly: bool,
    /// Whether the requests continue if the call fails or is dropped.
    pub(super) is_uncancellable: bool,
}

/// The settings of a staged call or a failover.
struct Staging {
    stage: Stage,
    /// `None` unless the call is a failover.
    fallbacks: Option<Fallbacks>,
}

/// How a call's replies will be read.
#[derive(Clone, Copy)]
pub(super) enum Start<'a> {
    /// One reply from each node, yielded as it arrives.
    Unary,
    /// One reply from each node, fed to a rule. If the rule only counts successes and `wakes_once` is set, no
    /// reply is reported until the call is decided.
    Decided { rule: &'a dyn QuorumRule<(), Output = ()>, wakes_once: bool },
    /// Any number of replies from each node.
    Streaming,
}

impl Setup {
    pub(super) fn new(targets: Targets, method: &'static MethodInfo) -> Self {
        Self {
            targets,
            method,
            options: CallOptions::new(),
            telemetry: Outlined::NONE,
            staging: None,
            is_sent_eagerly: false,
            is_uncancellable: false,
        }
    }

    pub(crate) fn order_key(&self) -> u8 {
        let mut options = CallOptions { order_key: self.options.order_key, ..CallOptions::new() };
        self.targets.add_defaults_to(&mut options);
        options.order_key.unwrap_or(0)
    }

    pub(super) fn set_stage(&mut self, stage: Stage) {
        self.staging = Some(Box::new(Staging { stage, fallbacks: None }));
    }

    /// Makes a call ask its original node first, and then the other `nodes`.
    pub(super) fn fail_over_to(&mut self, nodes: &Arc<Members>) {
        let stage = Stage::failover(self.method.idempotent);
        self.staging = Some(Box::new(Staging { stage, fallbacks: Some(Fallbacks::new(nodes.clone())) }));
    }

    /// Adds a [prepared](Self::prepare) failover's other nodes to its targets, unless that has been done.
    pub(super) fn rank_fallbacks(&mut self) {
        if let (Targets::One(first), Some(Staging { fallbacks: Some(fallbacks), .. })) =
            (&self.targets, self.staging.as_deref())
        {
            self.targets = fallbacks.rank(first, self.method.name);
        }
    }

    /// Completes the call's options, applies the order key, and starts the call's tracing and metrics.
    pub(super) fn prepare(&mut self) {
        let fallback_count = if self.staging.is_some() { self.prepare_staging() } else { 0 };
        self.targets.add_defaults_to(&mut self.options);

        if let Some(key) = self.options.order_key {
            self.targets = self.targets.with_order_key(key);
        }
        self.telemetry =
            Outlined::new(CallTelemetry::start_if_enabled(&self.targets, fallback_count, self.method));
        inject_trace_context(&self.targets, self.telemetry.as_deref(), &mut self.options.metadata);
    }

    /// Adjusts the options of a staged call or a failover. Returns the number of its nodes that are not
    /// targets yet.
    #[inline(never)]
    fn prepare_staging(&mut self) -> usize {
        // A staged call can only retry in rounds. An inherited policy is meant for all kinds of call, so it has
        // to ask for rounds explicitly.
        if let Some(retry) = &mut self.options.retry {
            *retry = Arc::new(retry.rounds());
        }

        let Some(Staging { fallbacks: Some(fallbacks), .. }) = self.staging.as_deref_mut() else { return 0 };
        let first = self.targets.get(0);
        fallbacks.prepare(first, &mut self.options);
        fallbacks.count(first)
    }

    /// Starts a [prepared](Self::prepare) call that expects replies.
    #[expect(clippy::needless_pass_by_value, reason = "the typed caller then needs no code to drop them")]
    pub(super) fn start_call(&mut self, how: Start<'_>, requests: CallRequests<'_>) -> Reader {
        let would_decide;
        let (quorum, wakes_once, rule): (_, _, WouldDecide<'_>) = match how {
            Start::Streaming => {
                return self.start_streaming(&requests);
            }
            Start::Unary => (None, false, NO_RULE),
            Start::Decided { rule, wakes_once } => {
                would_decide = move |nodes: &[_], has: &dyn Fn(_) -> bool| rule.would_decide(nodes, has);
                let among_targets =
                    |quorum| absent::quorum_among(quorum, self.targets.len(), self.targets.absent());
                (rule.counts().map(among_targets), wakes_once, &would_decide)
            }
        };

        if self.staging.is_some() {
            return self.start_staged(&requests, quorum, rule);
        }
        if self.options.retry.is_some()
            && let Some(call) = self.start_with_retries(&requests)
        {
            return call;
        }

        let mode = match quorum.filter(|_| wakes_once && !requests.are_replies_intercepted) {
            Some(quorum) => Mode::Counted(Tally::new(quorum, self.targets.len())),
            None => Mode::Each,
        };
        self.start(Kind::Unary, mode, &requests)
    }

    #[inline(never)]
    fn start_streaming(&mut self, requests: &CallRequests<'_>) -> Reader {
        let mut call =
            self.start(Kind::Streaming, Mode::Streaming { mailbox: self.options.mailbox }, requests);
        call.set_schedule(Schedule::Streaming(Batches::default()));
        call
    }

    /// Starts a call that asks all nodes now, and may retry them. Returns `None` if its policy never does.
    #[inline(never)]
    fn start_with_retries(&mut self, requests: &CallRequests<'_>) -> Option<Reader> {
        let mut retry = *self.options.retry.as_deref()?;
        if self.is_uncancellable {
            retry = retry.without_attempt_timeout();
        }
        if !retry.has_retries_or_attempt_timeout() {
            return None;
        }

        let has_local_node = self.targets.has_local_node();
        let scheduler = Scheduler::new(None, Some(&retry), self.jitter_seed());
        let mut call = self.start(Kind::Unary, Mode::Each, requests);

        let mut attempts = Attempts::new(scheduler, self.prepare_requests(has_local_node, requests), None);
        attempts.start(&mut call.flight);
        call.set_schedule(Schedule::Attempts(attempts));
        Some(call)
    }

    /// Starts a staged call or a failover.
    #[inline(never)]
    fn start_staged(
        &mut self,
        requests: &CallRequests<'_>,
        quorum: Option<Quorum>,
        rule: WouldDecide<'_>,
    ) -> Reader {
        if let Targets::One(first) = &self.targets
            && !is_likely_to_answer(first, self.method.name)
        {
            self.rank_fallbacks();
        }
        let Some(staging) = self.staging.take() else { unreachable!("the call should be staged") };
        let Staging { stage, fallbacks } = *staging;

        if self.is_uncancellable {
            let status = reject_uncancellable_stages(self.method.name, fallbacks.is_some());
            let mut call = self.unregistered_call(Kind::Unary, requests, Instant::now());
            call.flight.refuse(NodeErrorKind::Status(status), None);
            return call;
        }

        let jitter_seed = self.jitter_seed();
        let has_local_node = self.targets.has_local_node()
            || fallbacks.as_ref().is_some_and(|fallbacks| fallbacks.members().has_local_node());
        let prepared = self.prepare_requests(has_local_node, requests);
        let mut call = self.unregistered_call(Kind::Unary, requests, Instant::now());
        let flight = &mut call.flight;

        // Any one reply ends a failover.
        let quorum = if fallbacks.is_some() { Some(Quorum::First) } else { quorum };
        let mut stages = select_first_stage(stage, flight, &prepared, quorum, rule);
        if let (Targets::One(first), Some(fallbacks)) = (&flight.targets, &fallbacks) {
            stages.unranked_count = fallbacks.count(first);
        }

        let is_first_node_postponed = fallbacks.is_some()
            && self.options.wait_for_ready == Some(true)
            && !self.method.idempotent
            && postpone_first_node_if_long_down(flight, &mut stages);

        let later = stages.selection.first_and_later_stages().1.iter().copied().map(Target::at);
        let hold = |entry: &mut Entry| entry.hold_for_later_stage(later.clone());
        flight.register_or_refuse(
            Mode::Each,
            self.is_essential(),
            fallbacks.as_ref().map(Fallbacks::members),
            &hold,
        );

        let scheduler = Scheduler::new(Some(stages), self.options.retry.as_deref(), jitter_seed);
        let mut attempts = Attempts::new(scheduler, prepared, fallbacks);
        attempts.is_first_node_postponed = is_first_node_postponed;
        attempts.start(flight);
        call.set_schedule(Schedule::Attempts(attempts));
        call
    }

    fn jitter_seed(&self) -> Option<u64> {
        self.targets.pool()?.options().jitter_seed
    }

    fn is_essential(&self) -> bool {
        self.options.essential == Some(true) || self.is_uncancellable
    }

    /// Registers a [prepared](Self::prepare) call, and offers its request to its nodes.
    pub(super) fn start(&mut self, kind: Kind, mode: Mode, requests: &CallRequests<'_>) -> Reader {
        let now = Instant::now();
        let timeout = self.timeout();
        let omitted = match &mode {
            Mode::Counted(tally) => self.lagging_nodes_to_skip(tally.needed(), requests, now),
            Mode::Each | Mode::Handover(_) | Mode::Streaming { .. } => SmallVec::new(),
        };

        let mut call = self.unregistered_call(kind, requests, now);
        let flight = &mut call.flight;
        self.register(flight, mode, &|entry| omitted.iter().for_each(|target| entry.skip_lagging(*target)));

        if let Some(id) = flight.id() {
            let recipients = Recipients { targets: &flight.targets, requests, lagging_targets: &omitted };
            let on_refusal = &mut |node: &Node, fault| node.channel().fail(id, fault);
            let timing = match flight.deadline() {
                deadline @ Some(_) if !flight.expiry.is_linked_to_handler() => {
                    Timing { deadline, now, timeout }
                }
                deadline => Timing::new(deadline, now),
            };
            flight.queue_places = self.offer(id, kind.awaits(), timing, recipients, on_refusal);
            flight.unasked_targets = omitted;
        } else {
            flight.set_recipients_of_refused(&|target| !requests.is_skipped(target.index()));
        }
        call
    }

    /// Returns the lagging nodes that the call can skip. Returns none if the call is uncancellable, or if
    /// fewer than `needed` other nodes are responsive.
    fn lagging_nodes_to_skip(
        &self,
        needed: usize,
        requests: &CallRequests<'_>,
        now: Instant,
    ) -> SmallVec<Target, 2> {
        let mut lagging = SmallVec::new();
        if self.is_uncancellable || !self.targets.iter().any(|node| node.channel().is_lagging()) {
            return lagging;
        }

        let mut responsive = 0;
        for (index, node) in self.targets.iter().enumerate() {
            if requests.is_skipped(index) {
                continue;
            }
            if node.channel().is_lagging() {
                lagging.push(Target::at(index));
            } else if node.channel().is_responsive(now) && !node.counters().has_failed_recently(now) {
                responsive += 1;
            }
        }

        if responsive < needed { SmallVec::new() } else { lagging }
    }

    /// Returns the deadline from the call's own options, before a calling handler shortens it.
    pub(super) fn deadline_from_options(&self, now: Instant) -> Option<Instant> {
        now.checked_add(self.timeout()?)
    }

    fn timeout(&self) -> Option<Duration> {
        match self.options.timeout {
            None => Some(self.targets.pool().map_or(Duration::ZERO, |pool| pool.options().timeout)),
            Some(Timeout::After(timeout)) => Some(timeout),
            Some(Timeout::Never) => None,
        }
    }

    /// Creates the call and moves the targets into it. The call must then be [registered](Self::register).
    #[inline(always)]
    pub(super) fn unregistered_call(
        &mut self,
        kind: Kind,
        requests: &CallRequests<'_>,
        now: Instant,
    ) -> Reader {
        let ends_with_handler = kind != Kind::OneWay && !self.is_uncancellable;
        let expiry = Expiry::new(self.deadline_from_options(now), ends_with_handler);

        let targets = mem::take(&mut self.targets);
        let telemetry = self.telemetry.take();
        let mut flight = Flight::new(kind, targets, self.method.name, now, expiry, telemetry);
        flight.is_uncancellable = self.is_uncancellable;
        Reader::new(flight, requests.are_replies_intercepted)
    }

    /// Adds the call to the call table, without sending anything. `init_entry` can adjust the new entry.
    #[inline(always)]
    pub(super) fn register(&self, flight: &mut Flight, mode: Mode, init_entry: &dyn Fn(&mut Entry)) {
        flight.register_or_refuse(mode, self.is_essential(), None, init_entry);
    }

    /// Encodes every node's request, for a call that sends some of them later. The call's metadata moves into
    /// the result.
    pub(super) fn prepare_requests(
        &mut self,
        has_local: bool,
        requests: &CallRequests<'_>,
    ) -> PreparedRequests {
        PreparedRequests::new(self.request_template(), requests, self.options.metadata.take(), has_local)
    }

    /// Collects the settings that all of the call's requests share. A call that is sent eagerly might never
    /// be awaited, so its requests fail instead of waiting if a queue is full.
    fn request_template(&self) -> Template {
        let Self { method, options, .. } = self;
        let overflow = match options.overflow.filter(|_| method.call_type.is_one_way()) {
            None | Some(Overflow::Wait) if self.is_sent_eagerly => Overflow::Fail,
            overflow => overflow.unwrap_or_default(),
        };
        let wait_for_ready = options.wait_for_ready.unwrap_or_default();

        Template {
            method: method.name,
            idempotent: method.idempotent,
            overflow,
            wait_for_ready,
            is_uncancellable: self.is_uncancellable,
        }
    }

    /// Offers the request to its recipients, and returns its place in each node's queue. Nodes without an
    /// override share one encoding.
    pub(super) fn offer(
        &self,
        id: MessageId,
        awaits: Awaits,
        timing: Timing,
        Recipients { targets, requests, lagging_targets: omitted }: Recipients<'_>,
        on_refusal: &mut dyn FnMut(&Node, Fault),
    ) -> Places {
        let template = self.request_template();

        // The local node and nodes with an override each need a request of their own.
        let mut shared: Option<Outgoing> = None;
        let mut own: Option<Outgoing> = None;
        let mut offer_to = |index: usize, node: &Node| {
            let node_override =
                requests.overrides.get(index).filter(|node_override| !node_override.is_unchanged());
            let request = if node_override.is_some() || node.channel().is_local() {
                if let Some(previous) = own.take() {
                    previous.body.recycle();
                }
                &mut own
            } else {
                &mut shared
            };

            let request = if let Some(request) = request {
                request
            } else {
                let message = requests.for_node(node_override, self.options.metadata.as_deref())?;
                request.insert(template.build_request(id, node, message, awaits, timing)?)
            };
            offer(node, request, timing.now)
        };

        let mut places = match targets.len() {
            // For a small number of nodes, initializing a fixed-size array is faster than the `memset` that a
            // variable length needs.
            len @ ..=INLINE_PLACES => Places::inline_with_length([None; INLINE_PLACES], len),
            len => Places::from_elem(None, len),
        };
        let nodes = targets.nodes();
        let slots = &mut places[..];
        for (index, node) in nodes.iter().enumerate() {
            if omitted.is_empty() || !omitted.contains(&Target::at(index)) {
                match offer_to(index, node) {
                    Ok(place) => slots[index] = place,
                    Err(fault) => on_refusal(node, fault),
                }
            }
        }

        if let Some(shared) = shared {
            shared.body.recycle();
        } else if let Some(own) = own {
            own.body.recycle();
        }
        places
    }
}

fn select_first_stage(
    stage: Stage,
    flight: &Flight,
    requests: &PreparedRequests,
    quorum: Option<Quorum>,
    rule: WouldDecide<'_>,
) -> Stages {
    let ranks: SmallVec<_, 8> = flight.targets.iter().map(Rank::of).collect();
    flight.targets.with_ids(|ids| {
        let (ids, absent) = ids.split_at(ranks.len());
        stage.select_first_stage(&StageContext {
            ids,
            absent,
            ranks: &ranks,
            has_request: &|index| requests.has_request_for(Target::at(index)),
            quorum,
            rule,
            balancer: &|| Some(flight.targets.pool()?.balancer(flight.method)),
            now: flight.started,
            deadline: flight.deadline(),
        })
    })
}

/// Returns the error for a call that is both uncancellable and staged. Also logs the error, because
/// uncancellable calls are often not awaited.
#[cold]
fn reject_uncancellable_stages(method: &str, is_failover: bool) -> Status {
    static LOGGED: Once = Once::new();

    let other = if is_failover { "failover" } else { "staged" };
    let text = format!(
        "`uncancellable` cannot be combined with `{other}`, which contacts only some nodes, so nothing was \
         sent: remove one of them"
    );
    LOGGED.call_once(|| tracing::warn!(method, "{text}"));
    never_sent(Code::InvalidArgument, text)
}

/// The nodes to which a request is offered.
pub(super) struct Recipients<'a> {
    pub(super) targets: &'a Targets,
    pub(super) requests: &'a CallRequests<'a>,
    /// Targets that are skipped because they are lagging.
    pub(super) lagging_targets: &'a [Target],
}

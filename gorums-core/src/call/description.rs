//! The description of a call, and how it is started: registered, encoded, and offered to the queue of each node.

use std::fmt::Debug;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::metadata::MetadataMap;

use crate::call::flight::{Call, Counts, LeftBehind, Places};
use crate::call::intercept::{CallInterceptor, Chain, Own, ReplyChain};
use crate::call::observed::{Observed, inject_context};
use crate::call::request::{Template, Timing, encode, fail, offer};
use crate::call::schedule::{Plan, Schedule};
use crate::call::stage::{Stage, WouldDecide};
use crate::codec::MessageError;
use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::id::MessageId;
use crate::link::entry::{Entry, Mode};
use crate::link::handling;
use crate::link::members::Targets;
use crate::link::node::Node;
use crate::link::options::{CallOptions, Timeout};
use crate::link::queue::{Awaits, Body};
use crate::method::{CallType, Method};
use crate::quorum::tally::{Quorum, Tally};

/// A call that was described, but not sent yet.
pub(crate) struct Description<Req: 'static, Resp: 'static> {
    pub(crate) targets: Targets,
    pub(crate) method: &'static Method<Req, Resp>,
    pub(crate) request: Req,
    pub(crate) options: CallOptions,
    /// Most calls have none.
    interceptors: Option<Box<Chain<Req, Resp>>>,
    /// The span and metrics of the call, once it was prepared; none if nobody wants them.
    pub(crate) observed: Option<Box<Observed>>,
    /// Set if only some nodes are asked at first.
    pub(crate) stage: Option<Box<Stage>>,
    is_ahead: bool,
}

impl<Req, Resp> Description<Req, Resp> {
    #[inline(always)]
    pub(crate) fn new(targets: Targets, method: &'static Method<Req, Resp>, request: Req) -> Self {
        let mut options = targets.call_options().cloned().unwrap_or_default();
        if matches!(&targets, Targets::One(node) if node.order_key().is_some()) {
            options.order_key = None;
        }
        Self {
            targets,
            method,
            request,
            options,
            interceptors: None,
            observed: None,
            stage: None,
            is_ahead: false,
        }
    }

    pub(crate) fn add_interceptor(&mut self, takes_replies: bool, link: impl CallInterceptor<Req, Resp>) {
        self.interceptors.get_or_insert_default().add(takes_replies, link);
    }

    pub(crate) fn size(&self) -> usize {
        self.targets.len()
    }

    /// Starts a call with one reply from each node, and reports each of them.
    #[inline]
    pub(crate) fn start_each(&mut self) -> Call<Resp> {
        self.start_deciding(None, false, &|_, _| None)
    }

    /// Starts a call with one reply from each node. `quorum` is set if the rule only counts successes, and `once` if
    /// the caller wants to be woken only for the decision. With both, no reply is reported before the call is decided.
    #[inline(always)]
    pub(crate) fn start_deciding(
        &mut self,
        quorum: Option<Quorum>,
        once: bool,
        rule: WouldDecide<'_>,
    ) -> Call<Resp> {
        let own = self.prepare();
        if (self.stage.is_some() || self.options.retry.is_some())
            && let Some(call) = self.start_scheduled(&own, (quorum, rule))
        {
            return call;
        }
        let takes_replies = self.interceptors.as_ref().is_some_and(|chain| chain.takes_replies());
        let mode = match quorum.filter(|_| once && !takes_replies) {
            Some(quorum) => Mode::Counted(Tally::new(quorum, self.size())),
            None => Mode::Each,
        };
        self.start(mode, &own)
    }

    /// Starts a call with stages or retries. `None` if it needs neither.
    #[inline(never)]
    fn start_scheduled(
        &mut self,
        own: &[Own<Req>],
        rule: (Option<Quorum>, WouldDecide<'_>),
    ) -> Option<Call<Resp>> {
        if let Some(stage) = self.stage.take() {
            let requests = self.requests(own);
            return Some(self.start_staged(*stage, rule, requests));
        }
        let schedule = Schedule { plan: Plan::Retried(self.retries()?), requests: self.requests(own) };
        let mut call = self.start(Mode::Each, own);
        call.schedule = Some(Box::new(schedule));
        Some(call)
    }

    /// Starts a call with any number of replies from each node.
    pub(crate) fn start_streaming(mut self) -> Call<Resp> {
        let own = self.prepare();
        self.start(Mode::Streaming { mailbox: self.options.mailbox }, &own)
    }

    /// Marks a call that is sent now, and awaited later or never. Its requests wait in the queues of the nodes only up
    /// to a limit.
    #[inline]
    pub(crate) fn ahead(mut self) -> Self {
        self.is_ahead = true;
        self
    }

    /// The deadline of a call that starts now, by its own options.
    fn own_deadline(&self, now: Instant) -> Option<Instant> {
        let timeout = match self.options.timeout {
            None => {
                let node = self.targets.iter().next();
                node.map_or(Duration::ZERO, |node| node.channel().pool().options().timeout)
            }
            Some(Timeout::After(timeout)) => timeout,
            Some(Timeout::Never) => return None,
        };
        now.checked_add(timeout)
    }

    /// Starts the call, once it was [prepared](Self::prepare).
    #[inline]
    pub(super) fn start(&mut self, mode: Mode, own: &[Own<Req>]) -> Call<Resp> {
        let now = Instant::now();
        let left_behind = match &mode {
            Mode::Counted(tally) => self.left_behind(tally.needed(), own, now),
            _ => LeftBehind::new(),
        };
        let mut call = self.register(mode, now, |entry| {
            left_behind.iter().for_each(|target| entry.leave_behind(*target));
        });
        if let Some(id) = call.id {
            let refused = |node: &Node, fault| fail(node, id, fault);
            let (timing, targets) = ((call.deadline, now), (&call.targets, own, &left_behind[..]));
            call.places = self.offer(id, call.awaits, timing, targets, refused);
            call.left_behind = left_behind;
        }
        call
    }

    /// The nodes that lag, if the call can count on enough others.
    #[inline]
    fn left_behind(&self, needed: usize, own: &[Own<Req>], now: Instant) -> LeftBehind {
        let lags = |node: &Node| node.channel().is_lagging();
        if !self.targets.iter().any(lags) {
            return LeftBehind::new();
        }
        let (mut lagging, mut helping) = (LeftBehind::new(), 0);
        for (target, node) in self.targets.iter().enumerate() {
            if own.get(target).is_some_and(|own| own.skipped) {
                continue;
            }
            if lags(node) {
                lagging.push(target);
            } else if node.channel().keeps_up(now) && !node.counters().has_failed_lately(now) {
                helping += 1;
            }
        }
        if helping < needed { LeftBehind::new() } else { lagging }
    }

    /// Registers the call, which gets the targets, after `prepare` has changed its entry. Nothing is sent yet.
    #[inline(always)]
    pub(crate) fn register(
        &mut self,
        mode: Mode,
        now: Instant,
        prepare: impl FnOnce(&mut Entry),
    ) -> Call<Resp> {
        let awaits = match mode {
            Mode::Each | Mode::Counted(_) => Awaits::Reply,
            Mode::Streaming { .. } => Awaits::Replies,
            Mode::Handover(_) => Awaits::Handover,
        };
        let (mut deadline, mut caller_gone, mut waits) = (self.own_deadline(now), None, None);
        if let Some(inherited) = handling::inherit(awaits != Awaits::Handover) {
            deadline = deadline.into_iter().chain(inherited.deadline).min();
            caller_gone = inherited.cancellation.map(|caller| Box::pin(caller.cancelled_owned()));
            waits = Some(inherited.waits);
        }
        let chain = self.interceptors.take().filter(|chain| chain.takes_replies());
        let mut call = Call {
            id: None,
            targets: mem::take(&mut self.targets),
            method: self.method.name(),
            open: self.method.response.open,
            deadline,
            timer: None,
            caller_gone,
            waits,
            awaits,
            counts: Counts::default(),
            reached: false,
            dropped: 0,
            places: Places::new(),
            leftovers: None,
            closed: None,
            left_behind: LeftBehind::new(),
            interceptors: chain.map(|chain| chain as Box<dyn ReplyChain<Resp>>),
            schedule: None,
            ticket: None,
            observed: self.observed.take(),
        };
        self.admit(&mut call, mode, now, prepare);
        call
    }

    /// Puts a call into the table, unless it is refused.
    #[inline(always)]
    fn admit(&self, call: &mut Call<Resp>, mode: Mode, now: Instant, prepare: impl FnOnce(&mut Entry)) {
        let (awaits, deadline) = (call.awaits, call.deadline);
        let Some(pool) = call.targets.iter().next().map(|node| node.channel().pool()) else { return };
        let roster = call.targets.roster();
        if let (Awaits::Reply, true, Some(roster), Some(deadline)) =
            (awaits, pool.options().admission_control, &roster, deadline)
            // The time that an upload takes tells of its size, not of a queue.
            && !matches!(self.method.call_type(), CallType::Upload | CallType::QuorumUpload)
            && call.ticket.insert(roster.admit(&pool.gates, call.method, now, deadline)).is_refused()
        {
            return call.refuse(deadline - now);
        }
        let registered = pool.pending().register(|entry| {
            entry.begin(roster, mode, now);
            entry.ends_at(deadline);
            prepare(entry);
        });
        call.id = registered;
        if registered.is_none() {
            call.left_behind = (0..call.size()).collect();
        }
    }

    /// Runs the interceptors of the request. Returns what they change for each node; nothing if there are
    /// none.
    ///
    /// Must be called before the call is registered, because interceptors are code of the user.
    #[inline]
    pub(crate) fn prepare(&mut self) -> Vec<Own<Req>> {
        if let Some(key) = self.options.order_key {
            self.targets = self.targets.ordered_by(key);
        }
        self.observed = Observed::of(&self.targets, self.method);
        inject_context(&self.targets, self.observed.as_deref(), &mut self.options.metadata);
        let Some(chain) = &mut self.interceptors else { return Vec::new() };
        self.targets.iter().map(|node| chain.request(node, &self.request, &self.options)).collect()
    }

    /// Offers the request to every node, without a call that waits for it.
    pub(crate) fn start_unwatched(&mut self, own: &[Own<Req>]) -> Unwatched {
        let now = Instant::now();
        let (deadline, observed) = (self.own_deadline(now), self.observed.take());
        let mut started = Unwatched { deadline, observed, ..Unwatched::default() };
        if let Some(node) = self.targets.iter().next() {
            let id = node.channel().pool().pending().one_way_id();
            let errors = &mut started.errors;
            let refused = |node: &Node, fault: Fault| errors.push(fault.of(node));
            let targets = (&self.targets, own, &[][..]);
            let places = self.offer(id, Awaits::Nothing, (deadline, now), targets, refused);
            started.id = Some(id);
            started.places = places;
        }
        started
    }

    /// Offers the request to every node that is not left behind. Returns its places in their queues.
    fn offer(
        &self,
        id: MessageId,
        awaits: Awaits,
        (deadline, now): (Option<Instant>, Instant),
        (targets, own, left_behind): (&Targets, &[Own<Req>], &[usize]),
        mut refused: impl FnMut(&Node, Fault),
    ) -> Places {
        let (template, timing) = (self.template(), Timing::new(deadline, now));
        let outgoing = |body| template.outgoing(id, body, awaits, timing);
        let mut shared = None;
        let mut offer_to = |index: usize, target: &Node| {
            let own = own.get(index).filter(|own| !own.is_shared());
            if own.is_some() || target.channel().is_local() {
                return offer(target, &mut outgoing(self.separate(id, timing, target, own)?), now);
            }
            let request = match &mut shared {
                Some(shared) => shared,
                None => shared.insert(outgoing(self.encode(id, timing, target, None)?)),
            };
            offer(target, request, now)
        };
        let mut places = Places::from_elem(0, targets.len());
        for (index, (target, place)) in targets.iter().zip(&mut places).enumerate() {
            if left_behind.is_empty() || !left_behind.contains(&index) {
                match offer_to(index, target) {
                    Ok(given) => *place = given,
                    Err(fault) => refused(target, fault),
                }
            }
        }
        if let Some(shared) = shared {
            shared.body.recycle();
        }
        places
    }

    #[inline]
    pub(crate) fn template(&self) -> Template {
        Template::new(self.method, &self.options, self.is_ahead)
    }

    /// The message for a node that does not get the same bytes as the others.
    fn separate(
        &self,
        id: MessageId,
        timing: Timing,
        node: &Node,
        own: Option<&Own<Req>>,
    ) -> Result<Body, Fault> {
        match own {
            Some(own) if own.skipped => Err(Fault::unsent(NodeErrorKind::Skipped, None)),
            _ if node.channel().is_local() => self.local(id, timing, own),
            _ => self.encode(id, timing, node, own),
        }
    }

    /// The message for another process.
    #[inline(always)]
    pub(crate) fn encode(
        &self,
        id: MessageId,
        timing: Timing,
        node: &Node,
        own: Option<&Own<Req>>,
    ) -> Result<Body, Fault> {
        let (message, metadata) = self.own_or_shared(own);
        let message = self.method.request.prepare(message).map_err(|error| self.unencodable(error))?;
        let outline = self.template().outline(id, timing, metadata);
        Ok(encode(node, &outline, message.len(), |buf| message.write(buf)))
    }

    /// The message for a node in this process: a copy. It fails here too if it could not be encoded for another
    /// process.
    pub(crate) fn local(&self, id: MessageId, timing: Timing, own: Option<&Own<Req>>) -> Result<Body, Fault> {
        let (message, metadata) = self.own_or_shared(own);
        let codec = &self.method.request;
        let len = codec.len(message).map_err(|error| self.unencodable(error))?;
        let len = self.template().outline(id, timing, metadata).encoded_len(len);
        Ok(self.template().local((codec.keep)((codec.copy)(message), codec), timing, metadata, len))
    }

    pub(crate) fn unencodable(&self, error: MessageError) -> Fault {
        Fault::unsent(NodeErrorKind::Encode, Some(Arc::new(error.of(self.method.name()))))
    }

    pub(crate) fn own_or_shared<'a>(
        &'a self,
        own: Option<&'a Own<Req>>,
    ) -> (&'a Req, Option<&'a MetadataMap>) {
        let message = own.and_then(|own| own.message.as_ref()).unwrap_or(&self.request);
        let metadata = own.and_then(|own| own.metadata.as_deref()).or(self.options.metadata.as_deref());
        (message, metadata)
    }
}

/// What became of a one-way call for which nobody waits.
#[derive(Default)]
pub(crate) struct Unwatched {
    pub(crate) id: Option<MessageId>,
    /// The places that its request got in the queues of its targets.
    pub(crate) places: Places,
    pub(crate) errors: Vec<NodeError>,
    pub(crate) deadline: Option<Instant>,
    pub(crate) observed: Option<Box<Observed>>,
}

impl_debug! {
    Description<Req: Debug, Resp>, |call| targets = call.targets, method = call.method,
    request = call.request, options = call.options
}

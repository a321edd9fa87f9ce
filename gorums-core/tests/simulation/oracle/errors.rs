//! Checks that every error has a cause in the plan: a fault, a handler's behavior, or a limit that this
//! particular request could have hit.

use std::ops::RangeInclusive;
use std::time::Duration;

use gorums::testing::catalog::{CallKind, ServerSetting};
use gorums::{Code, MailboxOverflow, NodeError, NodeErrorKind};

use super::limits::{Load, exceeds};
use super::termination::{SLACK, has_attempts, is_left_behind};
use super::{Case, UNEXPLAINED, is_refusal};
use crate::messages::Codec;
use crate::plan::ENVELOPE;
use crate::plan::call::{Interceptor, Outcome, Shape};
use crate::verdict::Verdict;
use crate::{KIB, MIB};

/// The default limit that `Zstd` places on the uncompressed size of a message.
const ZSTD_LIMIT: usize = 4 * MIB;
/// An upper bound on the overhead that a queue charges per request.
const QUEUE_OVERHEAD: usize = KIB;
/// Two-way calls started with `send()` may queue up to this multiple of `queue_limit`.
const QUEUES_FOR_SEND: usize = 16;
/// Admission control rejects any call whose expected wait reaches this fraction of its timeout.
const HOPELESS_WAIT_SHARE: f64 = 0.9;

pub fn judge(case: &Case<'_>, cases: &[Case<'_>], load: &Load<'_>, verdict: &mut Verdict) {
    let ended = case.observed.ended.map_or(Duration::MAX, |ended| ended.time);
    // `each` functions keep running after the caller is done.
    let ended = case.observed.step_errors.iter().map(|(at, _)| *at).fold(ended, Duration::max);
    let possible = Causes { case, cases, load, time: case.started.time..=ended };

    let step_errors = case.observed.step_errors.iter().map(|(_, error)| error);
    if let Some(error) = case.errors().chain(step_errors).find(|error| !possible.explain(error)) {
        case.violates(verdict, UNEXPLAINED, format_args!("failed with {error:#}"));
    }
}

struct Causes<'a> {
    case: &'a Case<'a>,
    cases: &'a [Case<'a>],
    load: &'a Load<'a>,
    time: RangeInclusive<Duration>,
}

impl Causes<'_> {
    fn explain(&self, error: &NodeError) -> bool {
        let Case { call, plan, .. } = self.case;
        match error.kind() {
            NodeErrorKind::Status(status) => self.explain_status(error, status.code()),
            NodeErrorKind::Function(_) => error.find_source().is_some_and(|step| self.explain(step)),
            NodeErrorKind::Unavailable | NodeErrorKind::ConnectionLost => self.can_be_cut_off(error),
            NodeErrorKind::DeadlineExceeded if is_left_behind(error) => call.kind == CallKind::QuorumUpload,
            NodeErrorKind::DeadlineExceeded => self.can_be_late(),
            // A request is cancelled when the other nodes have already decided the call, which the
            // `termination` module checks.
            NodeErrorKind::Cancelled => true,
            NodeErrorKind::QueueFull => match call.shape {
                Shape::Unicast { .. } | Shape::Multicast { .. } => self.can_fill_queue(error, 1),
                Shape::Replies { .. } | Shape::Correctable { .. } | Shape::Stream { .. } => {
                    self.can_fill_queue(error, QUEUES_FOR_SEND)
                }
                _ => false,
            },
            NodeErrorKind::Lagging => is_left_behind(error) && self.can_fill_queue(error, 1),
            NodeErrorKind::Overloaded => self.can_be_overloaded(),
            NodeErrorKind::Overrun => matches!(call.options.mailbox, Some((_, MailboxOverflow::Fail))),
            NodeErrorKind::Encode => self.is_too_long_to_compress(call.longest_request(&plan.swarm)),
            NodeErrorKind::Decode => {
                self.is_longer(call.handler.reply_size, plan.swarm.limits.client_message)
            }
            NodeErrorKind::Skipped => matches!(
                call.shape,
                Shape::Quorum { interceptor: Some(Interceptor::Skip(node)), .. } if error.node() == node
            ),
            _ => false,
        }
    }

    fn explain_status(&self, error: &NodeError, code: Code) -> bool {
        let Case { call, plan, .. } = self.case;
        let limits = &plan.swarm.limits;
        let reply = call.handler.reply_size;
        let is_too_long = self.is_longer(call.longest_request(&plan.swarm), limits.message());

        match code {
            // The `effects` module checks that a handler really rejected the request.
            _ if is_refusal(error) => true,
            Code::ResourceExhausted => self.load.explains_refusal(Some(call.client), error, &self.time),
            Code::OutOfRange => is_too_long || call.options.metadata_size + ENVELOPE > limits.metadata,
            Code::DataLoss => is_too_long && call.source().is_some(),
            Code::Internal => {
                call.handler.outcome == Outcome::Panics
                    || self.is_longer(reply, limits.server_message)
                    || self.is_too_long_to_compress(reply)
            }
            Code::Unavailable => call.handler.outcome == Outcome::Panics && call.handler.nested.is_some(),
            Code::DeadlineExceeded => self.can_be_late(),
            Code::Cancelled => {
                // A chunk that cannot be sent cancels the upload, just like an error from the source.
                let longest = call.longest_request(&plan.swarm);
                let is_refused_by_caller =
                    self.is_longer(longest, limits.client_message) || self.is_too_long_to_compress(longest);
                self.can_be_late()
                    || self.can_be_cut_off(error)
                    || call.source().is_some_and(|source| source.breaks || is_refused_by_caller)
            }
            _ => false,
        }
    }

    fn can_be_cut_off(&self, error: &NodeError) -> bool {
        !self.case.plan.is_calm || self.load.explains_disconnect(error.node().get(), &self.time)
    }

    fn can_be_late(&self) -> bool {
        let took = self.time.end().saturating_sub(*self.time.start());
        has_attempts(self.case)
            || self.case.call.timeout().is_some_and(|timeout| took.saturating_add(SLACK) >= timeout)
    }

    fn is_longer(&self, padding: usize, limit: usize) -> bool {
        let envelope = ENVELOPE + self.case.call.options.metadata_size;
        self.case.plan.swarm.codec.wire_len(padding) + envelope > limit
    }

    fn is_too_long_to_compress(&self, padding: usize) -> bool {
        self.case.plan.swarm.codec == Codec::Zstd && padding + ENVELOPE > ZSTD_LIMIT
    }

    /// Returns the calls that started before this one ended.
    fn earlier(&self) -> impl Iterator<Item = &Case<'_>> {
        self.cases.iter().filter(|other| other.started.time <= *self.time.end())
    }

    fn can_fill_queue(&self, error: &NodeError, times: usize) -> bool {
        can_fill_queue(self.case, self.earlier(), error.node().get(), times)
    }

    /// Returns whether admission control could have rejected the call. An overload begins when requests miss
    /// their deadlines or a latency target, or when a queue is so long that they are certain to.
    fn can_be_overloaded(&self) -> bool {
        let Case { call, plan, .. } = self.case;
        let can_have_expired = |other: &Case<'_>| {
            has_attempts(other)
                || other
                    .call
                    .timeout()
                    .is_some_and(|timeout| other.started.time + timeout <= *self.time.end())
        };

        plan.has_admission_control()
            && !call.options.is_essential
            && !call.is_uncancellable
            && (plan.swarm.limits.servers_have(ServerSetting::LatencyTarget)
                || self.earlier().any(|other| can_have_expired(other) || self.expires_in_queue(other))
                || !plan.is_calm && plan.nodes().any(|node| self.would_expire_in_queue(node)))
    }

    /// Returns whether the calls queued ahead of this call on `node` had enough work to use up its timeout,
    /// but were cut off by a fault before any of them could expire.
    fn would_expire_in_queue(&self, node: u32) -> bool {
        let (call, now) = (self.case.call, self.case.started.time);
        let is_cut_off = |error: &NodeError| {
            error.node() == node
                && matches!(error.kind(), NodeErrorKind::ConnectionLost | NodeErrorKind::Unavailable)
        };
        let is_waiting = |other: &&Case<'_>| {
            other.started < self.case.started
                && (other.call.client, other.call.options.order_key) == (call.client, call.options.order_key)
                && other.errors().any(is_cut_off)
                && (other.call.handler.locks || !other.call.handler.releases)
                && other.observed.ended.is_none_or(|ended| ended.time > now)
                && other.runs_at(node).all(|run| run.started.time > now)
        };

        let work: Duration = self.cases.iter().filter(is_waiting).map(|other| other.call.handler.pause).sum();
        call.may_reach(node)
            && call.timeout().is_some_and(|timeout| work >= timeout.mul_f64(HOPELESS_WAIT_SHARE))
    }

    /// Returns whether `other` is in progress and later misses its deadline, because it waits too long for
    /// its turn on one of this call's nodes.
    fn expires_in_queue(&self, other: &Case<'_>) -> bool {
        let Some(timeout) = other.call.timeout() else { return false };
        let deadline = other.started.time + timeout;
        let has_waited = other.observed.ended.is_some_and(|ended| ended.time + SLACK >= deadline);
        let too_late = other.started.time + timeout.mul_f64(HOPELESS_WAIT_SHARE);

        has_waited
            && other.observed.nodes.keys().any(|&node| {
                self.case.call.may_reach(node) && other.runs_at(node).all(|run| run.started.time >= too_late)
            })
    }
}

/// Returns whether the `earlier` calls sent more than `times` the queue limit through the queue that `case`
/// uses for `node`.
pub fn can_fill_queue<'a, 'b: 'a>(
    case: &Case<'_>,
    earlier: impl Iterator<Item = &'a Case<'b>>,
    node: u32,
    times: usize,
) -> bool {
    let Case { call, plan, .. } = case;
    let shares_queue = |other: &&Case<'_>| {
        (other.call.client, other.call.options.order_key) == (call.client, call.options.order_key)
            && other.call.may_reach(node)
    };

    let bytes = |other: &Case<'_>| other.call.request_bytes(&plan.swarm) + QUEUE_OVERHEAD;
    exceeds(earlier.filter(shares_queue).map(bytes), times * plan.swarm.limits.queue)
}

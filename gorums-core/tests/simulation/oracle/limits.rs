//! Determines which limits a request could have hit, based on the load on its node up to that point.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use gorums::{Code, NodeError, NodeErrorKind, QuorumErrorKind, Status};

use super::{Case, STUCK, UNEXPLAINED};
use crate::SECOND;
use crate::plan::call::Nested;
use crate::plan::{ENVELOPE, Feature, NODE_KEYS, Plan, REQUEST_MEMORY, Route};
use crate::record::{NestedFailure, NodeResult, Probe};
use crate::verdict::Verdict;

/// The maximum number of times that broken streams cause an idempotent request to be sent within one
/// rate-limit window.
const RESENDS: usize = 4;
/// The maximum number of calls that `send_bad_input` makes.
const BAD_CALLS: usize = 40;
/// The time that a dial takes without faults: a few round trips, possibly through a proxy.
const CALM_DIAL: Duration = Duration::from_millis(100);

/// All requests in a run, grouped by node.
pub struct Load<'a> {
    plan: &'a Plan,
    demands: BTreeMap<u32, Vec<Demand>>,
}

/// An upper bound on the load that one call puts on one node.
struct Demand {
    /// The client's index, or `None` if the caller is not one of the plan's clients.
    client: Option<usize>,
    started: Duration,
    /// The time by which the call's last request has arrived.
    arrived: Duration,
    /// The time by which the node has freed all memory for the call.
    freed: Duration,
    requests: usize,
    memory: usize,
}

impl<'a> Load<'a> {
    pub fn new(plan: &'a Plan, cases: &[Case<'_>], probes: &[Probe]) -> Self {
        let resends = if plan.is_steady() { 1 } else { RESENDS };
        let small = |client, started, requests| Demand {
            client,
            started,
            arrived: Duration::MAX,
            freed: Duration::MAX,
            requests,
            memory: requests * (REQUEST_MEMORY + ENVELOPE),
        };

        let demands_on = |node| {
            let calls = cases.iter().filter(|case| case.call.may_reach(node));
            let mut demands: Vec<_> = calls.map(|case| Demand::of(case, node, resends)).collect();
            demands.extend(probes.iter().map(|probe| Demand {
                arrived: if plan.is_steady() { *probe.time.end() + SECOND } else { Duration::MAX },
                ..small(Some(probe.client), *probe.time.start(), resends)
            }));

            for case in cases {
                let requests = match case.call.handler.nested {
                    None => continue,
                    Some(Nested::Ping | Nested::Peers) => 1,
                    Some(Nested::Relay) => 1 + plan.routes.len(),
                };
                demands.extend(case.runs.iter().map(|run| small(None, run.started.time, requests * resends)));
            }

            if plan.swarm.has(Feature::BadInput) {
                demands.push(small(None, Duration::ZERO, BAD_CALLS));
            }
            demands.push(small(None, Duration::ZERO, plan.plain_calls()));

            // Without lean frames, each stream begins with an extra request that checks whether the node
            // accepted the stream.
            if plan.route(node) != (Route::Direct { lean_frames: true }) {
                let openings =
                    streams(plan).map(|(client, count)| small(client, Duration::ZERO, count * resends));
                demands.extend(openings);
            }
            (node, demands)
        };

        Self { plan, demands: plan.nodes().map(demands_on).collect() }
    }

    /// Returns whether `error` is a rejection by a peer limit that this caller could have hit during `time`.
    pub fn explains_refusal(
        &self,
        client: Option<usize>,
        error: &NodeError,
        time: &RangeInclusive<Duration>,
    ) -> bool {
        is_exhausted(error) && self.can_refuse(client, error.node().get(), time)
    }

    /// Returns whether a request from this caller could have hit a peer limit during `time`.
    pub fn can_refuse(&self, client: Option<usize>, node: u32, time: &RangeInclusive<Duration>) -> bool {
        self.can_exceed_rate(client, node, time) || self.can_fill_memory(node, time)
    }

    /// Returns whether the node could have disconnected a peer for using too much memory, recently enough
    /// that the peer has not yet reconnected.
    pub fn explains_disconnect(&self, node: u32, time: &RangeInclusive<Duration>) -> bool {
        let limits = &self.plan.swarm.limits;
        let since = time.start().saturating_sub(limits.connect_timeout + limits.backoff.max);
        self.can_fill_memory(node, &(since..=*time.end()))
    }

    /// Returns whether the caller could have exceeded the request rate. The token bucket only rejects a
    /// request if some interval contained more requests than the rate allows for that interval plus one
    /// second.
    fn can_exceed_rate(&self, client: Option<usize>, node: u32, time: &RangeInclusive<Duration>) -> bool {
        let Some(rate) = self.plan.swarm.limits.requests_per_second else { return false };
        let is_one_peer = self.plan.route(node).hides_addresses();
        let from_peer = self.demands[&node].iter().filter(|demand| is_one_peer || demand.client == client);
        let earlier = from_peer.filter(|demand| demand.started <= *time.end());

        (1..=time.start().as_secs() + 1).any(|seconds| {
            let since = time.start().saturating_sub(Duration::from_secs(seconds));
            let recent = earlier.clone().filter(|demand| demand.arrived >= since);
            exceeds(recent.map(|demand| demand.requests), rate * seconds as usize)
        })
    }

    /// Returns whether the node could have hit its memory limit. A peer is only rejected once it uses more
    /// memory than is still free, which cannot happen until the total reaches half of the limit.
    fn can_fill_memory(&self, node: u32, time: &RangeInclusive<Duration>) -> bool {
        let Some(limit) = self.plan.swarm.limits.memory else { return false };
        let is_held = |demand: &&Demand| demand.started <= *time.end() && demand.freed >= *time.start();
        let held = self.demands[&node].iter().filter(is_held).map(|demand| demand.memory);
        exceeds(held.chain([self.plan.stream_memory()]), limit / 2)
    }

    /// Returns whether admission control could have rejected the probe that checks for stuck requests. That
    /// probe shares its order key with the client's calls, and only a burst of calls can make the expected
    /// wait as long as the probe's timeout.
    fn explains_overload(&self, probe: &Probe, error: &NodeError) -> bool {
        matches!(error.kind(), NodeErrorKind::Overloaded)
            && probe.rule == STUCK
            && self.plan.swarm.has(Feature::Bursts)
            && self.plan.has_admission_control()
    }

    /// Checks that a probe only failed because of a limit that it could have hit.
    pub fn judge_probe(&self, probe: &Probe, verdict: &mut Verdict) {
        let is_explained = |error: &NodeError| {
            self.explains_refusal(Some(probe.client), error, &probe.time)
                || self.explains_disconnect(error.node().get(), &probe.time)
                || self.explains_overload(probe, error)
        };
        if !probe.errors.is_empty() && !probe.errors.iter().any(is_explained) {
            verdict.add(
                probe.rule,
                format_args!("client{} at {:?}: {:?}", probe.client, probe.time, probe.errors),
            );
        }
    }

    /// Checks that a nested call only failed because its parent call ended, or because of a limit that it
    /// could have hit.
    pub fn judge_nested(&self, failure: &NestedFailure, verdict: &mut Verdict) {
        let NestedFailure { call, kind, time, errors } = failure;
        // A member may dial the others before they are listening. That must not fail its call, but if the
        // call is cancelled before the next dial completes, the error lists those nodes as unavailable.
        let is_cancelled_at_startup = *kind == QuorumErrorKind::Cancelled
            && self.plan.swarm.has(Feature::Members)
            && *time.end() <= self.plan.swarm.limits.backoff.initial + CALM_DIAL;
        let is_relay_refused = matches!(call, Nested::Relay)
            && self.plan.nodes().any(|node| self.can_exceed_rate(None, node, time));

        let is_explained = |error: &NodeError| match (error.kind(), error.status().map(Status::code)) {
            (NodeErrorKind::DeadlineExceeded | NodeErrorKind::Cancelled, _)
            | (_, Some(Code::DeadlineExceeded | Code::Cancelled)) => true,
            (NodeErrorKind::Unavailable, _) if is_cancelled_at_startup => true,
            (NodeErrorKind::Overloaded, _) => self.plan.has_admission_control(),
            // A relay propagates the status code of its failed quorum call, or `Unavailable` if the nodes
            // returned different codes.
            (_, Some(Code::ResourceExhausted | Code::Unavailable)) if is_relay_refused => true,
            _ => self.explains_refusal(None, error, time),
        };

        if !errors.iter().all(is_explained) {
            verdict.add(UNEXPLAINED, format_args!("{failure:?}"));
        }
    }
}

/// Returns the number of streams that each client opens to a node, followed by the total number of streams
/// that the nodes themselves open to it.
fn streams(plan: &Plan) -> impl Iterator<Item = (Option<usize>, usize)> {
    let client_streams = |client| {
        let calls = plan.calls.iter().filter(|call| call.client == client);
        let keys: BTreeSet<_> = calls.map(|call| call.options.order_key).chain([0]).collect();
        // Add one for the order key that probes use.
        (Some(client), keys.len() + 1)
    };
    let node_streams = if plan.swarm.nodes_connect() { NODE_KEYS * plan.routes.len() } else { 0 };
    (0..plan.programs.len()).map(client_streams).chain([(None, node_streams)])
}

impl Demand {
    fn of(case: &Case<'_>, node: u32, resends: usize) -> Self {
        let call = case.call;
        let ended = case.observed.ended.map_or(Duration::MAX, |ended| ended.time);
        let attempts = call.options.retry.map_or(1, |retries| retries.attempts as usize);
        let requests = attempts * if call.may_repeat() { resends } else { 1 };

        let is_answered =
            matches!(case.observed.nodes.get(&node), Some(NodeResult::Failed(error)) if is_exhausted(error));
        let (arrived, freed) = match case.runs_at(node).next().filter(|_| requests == 1) {
            Some(run) => (run.started.time, run.ended.map_or(Duration::MAX, |at| at.time.max(ended))),
            None if is_answered && requests == 1 => (ended, ended),
            None => (Duration::MAX, Duration::MAX),
        };
        // The reply still has to be sent, and a fault can delay that indefinitely.
        let freed = if case.plan.is_calm { freed.saturating_add(SECOND) } else { Duration::MAX };

        Self {
            client: Some(call.client),
            started: case.started.time,
            arrived,
            freed,
            requests,
            memory: requests * case.plan.call_memory(call),
        }
    }
}

/// Returns whether a node rejected a request or closed its stream because of a limit.
pub fn is_exhausted(error: &NodeError) -> bool {
    error.status().or(error.stream_status()).is_some_and(|status| status.code() == Code::ResourceExhausted)
}

/// Returns whether the sum of `amounts` exceeds `limit`, stopping as soon as it does.
pub fn exceeds(mut amounts: impl Iterator<Item = usize>, limit: usize) -> bool {
    amounts.try_fold(limit, usize::checked_sub).is_none()
}

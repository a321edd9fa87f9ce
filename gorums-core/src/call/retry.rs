//! Asks nodes again after transient failures.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;

use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::call::description::Description;
use crate::call::flight::Call;
use crate::call::request::fail;
use crate::call::schedule::Requests;
use crate::error::{Fault, NodeError, NodeErrorKind};
use crate::link::entry::{Progress, RawReply};
use crate::link::options::Retry;

/// What is known of one node of a call that is retried.
#[derive(Clone, Default)]
struct Asked {
    /// Attempts that were followed by another.
    failures: u32,
    last: Option<Fault>,
    /// When it is asked again.
    due: Option<Instant>,
    /// When the current attempt is given up.
    expires: Option<Instant>,
    /// The node has replied to the last attempt, or its error was ambiguous.
    may_have_run: bool,
}

/// When the nodes of a call are asked again.
pub(super) struct Retries {
    retry: Retry,
    nodes: Vec<Asked>,
    /// Made when there is something to wait for.
    alarm: Option<Alarm>,
    /// Only set in tests that must be reproducible.
    rng: Option<fastrand::Rng>,
}

/// What wakes the call: the time of the next attempt, or the closing of the nodes.
struct Alarm {
    timer: Pin<Box<Sleep>>,
    closing: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<Req, Resp> Description<Req, Resp> {
    /// The state of the retries, if the call has any.
    pub(super) fn retries(&self) -> Option<Retries> {
        let retry = *self.options.retry.as_deref().filter(|retry| retry.has_effect() && self.size() > 0)?;
        Some(Retries {
            retry,
            nodes: vec![
                Asked { expires: retry.attempt_deadline(Instant::now()), ..Asked::default() };
                self.size()
            ],
            alarm: None,
            rng: self.targets.get(0).channel().pool().options().jitter_seed.map(fastrand::Rng::with_seed),
        })
    }
}

impl Retries {
    /// Takes a reply. `None` if it is a failure after which the node is asked again.
    pub(super) fn take<Resp>(
        &mut self,
        call: &Call<Resp>,
        requests: &Requests,
        reply: RawReply,
    ) -> Option<RawReply> {
        let (target, fault) = (reply.target, reply.result.as_ref().err());
        let asked = &mut self.nodes[target];
        (asked.expires, asked.may_have_run) = (None, fault.is_none_or(Fault::is_ambiguous));
        let error = fault.map(|fault| fault.clone().of(call.target(target)));
        error.is_none_or(|error| !self.again(call, requests, target, &error)).then_some(reply)
    }

    /// Schedules another attempt after this error, if one is wanted and safe.
    pub(super) fn again<Resp>(
        &mut self,
        call: &Call<Resp>,
        requests: &Requests,
        target: usize,
        error: &NodeError,
    ) -> bool {
        let asked = &mut self.nodes[target];
        let tries_again = self.retry.follows(error, asked.failures + 1)
            && (requests.template.idempotent || !asked.may_have_run)
            && requests.has(target)
            && !call.target(target).channel().pool().closing().is_cancelled();
        if !tries_again || call.with(|entry| entry.reopen(target, asked.may_have_run)).is_none() {
            return false;
        }
        asked.failures += 1;
        let jitter = self.rng.as_mut().map_or_else(fastrand::f64, fastrand::Rng::f64);
        let wait = self.retry.wait(asked.failures, jitter);
        if let Some(observed) = &call.observed {
            observed.retried(error, wait);
        }
        asked.last = Some(error.fault().clone());
        asked.due = Some(Instant::now() + wait);
        true
    }

    /// Asks the nodes that are due, and has the call polled again when the next one is due.
    pub(super) fn poll<Resp>(&mut self, call: &mut Call<Resp>, requests: &Requests, cx: &mut Context<'_>) {
        loop {
            let Some(next) = self.nodes.iter().filter_map(|asked| asked.due.or(asked.expires)).min() else {
                return;
            };
            let closing = || call.target(0).channel().pool().closing().clone();
            let alarm = self.alarm.get_or_insert_with(|| Alarm {
                timer: Box::pin(sleep_until(next)),
                closing: Box::pin(closing().cancelled_owned()),
            });
            alarm.timer.as_mut().reset(next);
            let is_closing = alarm.closing.as_mut().poll(cx).is_ready();
            if !is_closing && alarm.timer.as_mut().poll(cx).is_pending() {
                return;
            }
            let now = Instant::now();
            for target in 0..self.nodes.len() {
                // A node that closes ends its requests by itself.
                if self.nodes[target].expires.take_if(|expires| is_closing || *expires <= now).is_some()
                    && !is_closing
                {
                    give_up(call, target);
                }
                if self.nodes[target].due.is_none_or(|due| !is_closing && due > now) {
                    continue;
                }
                self.nodes[target].due = None;
                let Some(id) = call.reopened(target, now) else { continue };
                if is_closing {
                    fail(call.target(target), id, Fault::unsent(NodeErrorKind::Closed, None));
                } else {
                    self.nodes[target].expires = self.retry.attempt_deadline(now);
                    requests.offer(call, id, target, now);
                }
            }
        }
    }

    /// The last answer of a node that is to be asked again.
    pub(super) fn last(&self, target: usize) -> Option<&Fault> {
        self.nodes.get(target)?.last.as_ref()
    }
}

/// Ends an attempt that has taken too long.
fn give_up<Resp>(call: &Call<Resp>, target: usize) {
    let (Some(id), channel) = (call.id, call.target(target).channel()) else { return };
    if matches!(call.with(|entry| entry.progress(target)), Some(Progress::Queued | Progress::Requeued)) {
        channel.withdraw(id, call.place(target));
    }
    if channel.pool().pending().time_out(id, channel.ordinal()) {
        channel.cancel(id);
    }
}

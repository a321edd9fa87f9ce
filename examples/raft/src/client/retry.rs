//! The retry loop for a client call.

use std::time::Duration;

use gorums::{ErrorClass, Node, RpcFuture};
use tokio::time::{Instant, sleep};

use crate::client::routing::Directory;
use crate::error::Error;
use crate::proto::Routing;

/// The maximum delay before the first retry. It doubles with each retry, and jitter shortens it by up to
/// half.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// The minimum timeout for one attempt, if that much time remains. An attempt otherwise gets half of the
/// remaining time, so that an unresponsive node cannot use it all.
const LEAST_TIME: Duration = Duration::from_millis(500);

/// The kind of call being attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A call without side effects, whatever its outcome.
    Read,
    Write,
    /// An administrative change, which nodes do not forward.
    Change,
}

/// Retries a call until it succeeds, fails permanently or reaches its deadline.
#[derive(Debug)]
pub(crate) struct Attempts<'d> {
    directory: &'d Directory,
    kind: Kind,
    deadline: Instant,
    pause: Duration,
    /// Whether any attempt so far may have taken effect.
    ambiguous: bool,
    /// Whether the next attempt asks its node to forward the call to the leader.
    forward: bool,
    /// The node that redirected this client to the leader. It may be able to reach the leader even if this
    /// client cannot.
    informant: Option<Node>,
    /// The node that forwarded an earlier call. It is tried once, before the others.
    relay: Option<Node>,
}

impl<'d> Attempts<'d> {
    pub(crate) fn new(directory: &'d Directory, kind: Kind, deadline: Instant) -> Self {
        Self {
            directory,
            kind,
            deadline,
            pause: FIRST_PAUSE,
            ambiguous: false,
            forward: false,
            informant: None,
            relay: directory.relay(),
        }
    }

    pub(crate) async fn run<T>(
        self,
        make: impl Fn(&Node, Routing, Duration) -> RpcFuture<T>,
    ) -> Result<T, Error> {
        self.run_with_node(make).await.map(|(_, reply)| reply)
    }

    /// Like [`run`](Self::run), but also returns the node that replied.
    pub(crate) async fn run_with_node<T>(
        mut self,
        make: impl Fn(&Node, Routing, Duration) -> RpcFuture<T>,
    ) -> Result<(Node, T), Error> {
        loop {
            if let Err(error) = self.directory.binding.bind(self.deadline).await {
                // Determining the cluster id has no side effects, so a failure here must not make a write
                // look ambiguous.
                let is_misleading = self.kind != Kind::Read && error.is_ambiguous();
                return Err(self.final_error(if is_misleading { Error::Unconfirmed } else { error }));
            }

            let (node, routing) = self.target();
            let left = self.deadline.saturating_duration_since(Instant::now());
            let time = if self.kind == Kind::Change { left } else { (left / 2).max(LEAST_TIME).min(left) };
            let error = match make(&node, routing, time).await {
                Ok(done) => {
                    if routing == Routing::Forward {
                        self.directory.remember_relay(node.clone());
                    }
                    return Ok((node, done));
                }
                Err(error) => Error::of_call(error),
            };

            self.ambiguous |= self.kind != Kind::Read && error.is_ambiguous();
            if !self.prepare_retry(&node, &error) {
                return Err(self.final_error(error));
            }

            let mut followed = false;
            if let Error::NotLeader { leader: Some(hint) } = &error {
                followed = !self.forward && self.directory.learn(hint);
                // Remember this node as a possible route to the leader, unless it was just asked to forward
                // the call and failed to do so.
                self.informant = (routing == Routing::Redirect).then_some(node);
            }
            if !followed && !self.back_off().await {
                return Err(self.final_error(error));
            }
        }
    }

    /// Chooses the node for the next attempt: the leader if it is known and responsive, and otherwise any
    /// node.
    fn target(&mut self) -> (Node, Routing) {
        let (node, routing) = if self.forward {
            (self.informant.take(), Routing::Forward)
        } else {
            (self.directory.leader(), Routing::Redirect)
        };
        (node.or_else(|| self.relay.take()).unwrap_or_else(|| self.directory.next()), routing)
    }

    /// Updates the routing after a failed attempt, and returns whether a retry could succeed.
    fn prepare_retry(&mut self, node: &Node, error: &Error) -> bool {
        match error {
            // The node knows no leader, but a forwarded call can wait for one to be elected.
            Error::NotLeader { leader: None } => {
                self.directory.forget(node);
                self.forward = self.kind != Kind::Change;
            }
            Error::NotLeader { leader: Some(hint) } => {
                self.forward = self.kind != Kind::Change && self.directory.is_silent(hint);
            }
            // Another node may be healthy and able to reach the leader. A leader that is cut off from its
            // peers never learns of its successor, and reports only that it has no quorum.
            Error::Call(_)
            | Error::Stopped(_)
            | Error::Unreachable { .. }
            | Error::Unconfirmed
            | Error::OutcomeUnknown => {
                self.directory.forget(node);
                self.forward = self.kind != Kind::Change && !self.forward;
            }
            _ => {}
        }

        matches!(error, Error::Stopped(_)) || error.class() != ErrorClass::Permanent
    }

    /// Sleeps before the next attempt. Returns false if there is no time left for one.
    async fn back_off(&mut self) -> bool {
        let pause = self.directory.jitter(self.pause);
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        if Instant::now() + pause >= self.deadline {
            return false;
        }

        sleep(pause).await;
        true
    }

    /// Returns the error for the whole call, which must be ambiguous if any attempt may have taken effect.
    fn final_error(&self, last: Error) -> Error {
        if self.ambiguous && !last.is_ambiguous() { Error::OutcomeUnknown } else { last }
    }
}

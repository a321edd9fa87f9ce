//! The attempts of one call.

use std::time::Duration;

use gorums::{ErrorClass, Node, RpcFuture};
use tokio::time::{Instant, sleep};

use crate::client::directory::Directory;
use crate::error::Error;
use crate::proto::Routing;

/// The pause before the second attempt at most, which doubles; half of it is jitter.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// The least time for one attempt, if there is as much: a node that does not answer is not to use all of it up.
const LEAST_TIME: Duration = Duration::from_millis(500);

/// What the attempts are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It changes nothing, whatever becomes of it.
    Read,
    Write,
    /// A change of the cluster, which no node forwards.
    Change,
}

/// Makes a call until it has succeeded, or trying again does not help, or the time is over.
#[derive(Debug)]
pub(crate) struct Attempts<'d> {
    directory: &'d Directory,
    kind: Kind,
    deadline: Instant,
    pause: Duration,
    /// Whether one of the attempts may have taken effect.
    ambiguous: bool,
    /// Whether the node that is asked may ask the leader.
    forward: bool,
    /// The node that has named the leader: it may reach one that does not answer here.
    informant: Option<Node>,
    /// The node that has forwarded an earlier call. It is tried once, before the others.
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

    /// Also returns the node that has replied.
    pub(crate) async fn run_with_node<T>(
        mut self,
        make: impl Fn(&Node, Routing, Duration) -> RpcFuture<T>,
    ) -> Result<(Node, T), Error> {
        loop {
            if let Err(error) = self.directory.binding.bind(self.deadline).await {
                // A question that went unanswered has changed nothing.
                let misleads = self.kind != Kind::Read && error.is_ambiguous();
                return Err(self.verdict(if misleads { Error::Unconfirmed } else { error }));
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
            if !self.goes_on(&node, &error) {
                return Err(self.verdict(error));
            }
            let mut followed = false;
            if let Error::NotLeader { leader: Some(hint) } = &error {
                followed = !self.forward && self.directory.learn(hint);
                // If it was to forward, it has tried.
                self.informant = (routing == Routing::Redirect).then_some(node);
            }
            if !followed && !self.rest().await {
                return Err(self.verdict(error));
            }
        }
    }

    /// The leader if it is known; else, or if it did not answer, any node.
    fn target(&mut self) -> (Node, Routing) {
        let (node, routing) = if self.forward {
            (self.informant.take(), Routing::Forward)
        } else {
            (self.directory.leader(), Routing::Redirect)
        };
        (node.or_else(|| self.relay.take()).unwrap_or_else(|| self.directory.next()), routing)
    }

    /// Whether another attempt may help, and what was learnt for it.
    fn goes_on(&mut self, node: &Node, error: &Error) -> bool {
        match error {
            // The node knows no leader, but may wait for one.
            Error::NotLeader { leader: None } => {
                self.directory.forget(node);
                self.forward = self.kind != Kind::Change;
            }
            Error::NotLeader { leader: Some(hint) } => {
                self.forward = self.kind != Kind::Change && self.directory.is_silent(hint);
            }
            // Another node may still be well, and may reach the leader. A leader that is cut off from the other nodes never
            // hears of the next one: it only says that it has no quorum.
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

    /// Pauses, and tells whether there is time for another attempt.
    async fn rest(&mut self) -> bool {
        let pause = self.directory.jitter(self.pause);
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        if Instant::now() + pause >= self.deadline {
            return false;
        }
        sleep(pause).await;
        true
    }

    /// What is said of the whole call: that an earlier attempt may have taken effect, if the last one does not say so.
    fn verdict(&self, last: Error) -> Error {
        if self.ambiguous && !last.is_ambiguous() { Error::OutcomeUnknown } else { last }
    }
}

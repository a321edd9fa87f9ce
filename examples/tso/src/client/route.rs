//! Chooses the node to call, and retries failed attempts.
//!
//! The client follows the nodes' leader hints, except those that point to an earlier term or another cluster,
//! or that would downgrade from TLS to plaintext.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::addresses::with_member;
use common::unique_number;
use gorums::{ClusterId, Configuration, ErrorClass, Node, NodeId};
use raft::ClusterBinding;
use tokio::time::{Instant, sleep};

use crate::client::Timestamps;
use crate::error::Error;
use crate::proto::{LeaderHint, TimestampsRequest, TsoNodeClient};

/// The maximum delay before the second attempt. It doubles after each attempt, and jitter shortens it by up
/// to half.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// The minimum timeout for one attempt, unless less time remains before the deadline.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// Tracks the known nodes and the current leader.
#[derive(Debug)]
pub(crate) struct Route {
    binding: ClusterBinding,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    configuration: Configuration,
    leader: Option<NodeId>,
    /// The latest known term. Grants and hints from earlier terms are ignored.
    epoch: u64,
    /// The round-robin position for choosing a node while the leader is unknown.
    next: usize,
}

impl Route {
    pub(crate) fn new(configuration: Configuration, timeout: Duration) -> Self {
        let binding = ClusterBinding::new(configuration.clone(), timeout);
        // Start at a random position, so that new clients do not all call the same node.
        let next = (unique_number() % 1024) as usize;
        Self { binding, known: Mutex::new(Known { configuration, leader: None, epoch: 0, next }) }
    }

    pub(crate) async fn bind(&self, deadline: Instant) -> Result<Option<ClusterId>, Error> {
        self.binding.bind(deadline).await.map_err(|error| match error {
            raft::Error::Invalid(text) => Error::Invalid(text),
            raft::Error::Call(error) => Error::Call(error),
            _ => Error::TimedOut,
        })
    }

    /// Requests timestamps, retrying until they are granted, a permanent error occurs, or the deadline
    /// passes.
    pub(crate) async fn ask(&self, count: u32, deadline: Instant) -> Result<Timestamps, Error> {
        let mut backoff = INITIAL_BACKOFF;
        loop {
            self.bind(deadline).await?;
            let node = self.target()?;

            // Use only half of the remaining time, so that an unresponsive node leaves time to try another.
            let remaining = deadline.saturating_duration_since(Instant::now());
            let timeout = (remaining / 2).max(MIN_ATTEMPT_TIMEOUT).min(remaining);
            let reply = node.get_timestamps(TimestampsRequest { count }).timeout(timeout).await;
            let error = match reply {
                Ok(granted) if self.accept_grant(&node, granted.epoch) => {
                    return Ok(Timestamps { first: granted.first, count, epoch: granted.epoch });
                }
                // The grant came from a deposed leader.
                Ok(_) => Error::NotServing { leader: None },
                Err(error) => Error::of_call(error),
            };

            let has_new_leader = match &error {
                Error::NotServing { leader: Some(hint) } => self.follow_hint(&node, hint),
                Error::Exhausted => false,
                Error::ClockBehind { .. } | Error::Invalid(_) => return Err(error),
                Error::Call(call) if call.class() == ErrorClass::Permanent => return Err(error),
                _ => {
                    self.forget(&node);
                    false
                }
            };
            if has_new_leader {
                continue;
            }

            let delay = with_jitter(backoff);
            backoff = (backoff * 2).min(MAX_BACKOFF);
            if Instant::now() + delay >= deadline {
                return Err(error);
            }
            sleep(delay).await;
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the leader if it is known, and otherwise the next node in round-robin order.
    fn target(&self) -> Result<Node, Error> {
        let mut known = self.known();
        if let Some(leader) = known.leader.and_then(|leader| known.configuration.node(leader)) {
            return Ok(leader.clone());
        }

        known.next = known.next.wrapping_add(1);
        let nodes = known.configuration.nodes();
        let node = nodes.get(known.next % nodes.len().max(1));
        node.cloned().ok_or_else(|| Error::Invalid("the client has no nodes".into()))
    }

    /// Records that `node` granted timestamps in `epoch`. Returns false if a later term is already known, in
    /// which case the grant must be discarded.
    fn accept_grant(&self, node: &Node, epoch: u64) -> bool {
        let mut known = self.known();
        let is_current = epoch >= known.epoch;
        if is_current {
            known.leader = Some(node.id());
            known.epoch = epoch;
        } else if known.leader == Some(node.id()) {
            known.leader = None;
        }
        is_current
    }

    /// Follows a leader hint from `sender`. Returns false if the hint is outdated, invalid or redundant.
    ///
    /// A previously unknown leader is added with the same connection options as the other nodes, including
    /// TLS.
    fn follow_hint(&self, sender: &Node, hint: &LeaderHint) -> bool {
        let mut known = self.known();
        let Ok(id) = NodeId::try_from(hint.node) else { return false };
        if known.leader == Some(sender.id()) {
            known.leader = None;
        }
        if hint.epoch < known.epoch || id == sender.id() || known.leader == Some(id) {
            return false;
        }

        if !known.configuration.contains(id) {
            match with_member(&known.configuration, hint.node, &hint.address) {
                Ok(extended) => known.configuration = extended,
                Err(error) => {
                    tracing::debug!("cannot follow the leader hint: {error}");
                    return false;
                }
            }
        }

        known.leader = Some(id);
        known.epoch = hint.epoch;
        true
    }

    /// Stops treating `node` as the leader.
    fn forget(&self, node: &Node) {
        let mut known = self.known();
        if known.leader == Some(node.id()) {
            known.leader = None;
        }
    }

    pub(crate) fn node(&self, id: u32) -> Result<Node, Error> {
        let node = NodeId::try_from(id).ok().and_then(|id| self.known().configuration.node(id).cloned());
        node.ok_or_else(|| Error::Invalid(format!("there is no node {id}")))
    }

    pub(crate) fn nodes(&self) -> Vec<(u32, String)> {
        let known = self.known();
        known.configuration.iter().map(|node| (node.id().get(), node.address().to_owned())).collect()
    }

    pub(crate) async fn close(&self) {
        let configuration = self.known().configuration.clone();
        configuration.close().await;
    }
}

/// Returns a random delay between half of `backoff` and `backoff`.
fn with_jitter(backoff: Duration) -> Duration {
    backoff * (512 + (unique_number() % 512) as u32) / 1024
}

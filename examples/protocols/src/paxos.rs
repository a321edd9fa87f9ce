//! Single-value consensus that tolerates the crash of a minority of the nodes.
//!
//! Based on "Paxos Made Simple" (Lamport, 2001). The proposers are clients, and the acceptors are nodes.
//!
//! Each attempt consists of two idempotent quorum calls. In `prepare`, an acceptor promises to reject lower
//! ballots, and returns the last proposal that it accepted, if any. In `accept`, the proposer asks it to
//! accept a value.
//!
//! In the paper, an acceptor may silently ignore a stale ballot. Here, it replies with a [`Refusal`] that
//! contains the higher ballot. The proposer's call therefore fails as soon as a majority is out of reach, and
//! the proposer learns which ballot its next attempt must exceed.
//!
//! No ballot may be used twice, whether by a concurrent call, after a dropped attempt, or after a restart.
//! Otherwise, two values could be accepted under the same ballot. A [`Proposer`] therefore pairs a counter
//! with a random id, and makes one attempt at a time.
//!
//! Overlapping attempts preempt one another, so under constant contention, none may succeed. The proposer
//! backs off exponentially. If that is not enough, let one elected proposer do the work, as in `leader.rs`.
//!
//! # Example
//!
//! ```
//! use gorums::Server;
//! use protocols::paxos::{AcceptorServer, Node, Proposer};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), gorums::QuorumError> {
//! let server = |_| Server::builder().add_service(AcceptorServer::new(Node::default()));
//! let mut cluster = gorums::testing::Cluster::in_memory(3, server).await;
//!
//! assert_eq!(Proposer::new(cluster.configuration()).propose(7).await?, 7);
//! assert_eq!(Proposer::new(cluster.configuration()).propose(8).await?, 7);
//! # Ok(()) }
//! ```
//!
//! # Assumptions
//!
//! A [`Node`] keeps its state in memory. In production, an acceptor must sync its state to disk before it
//! replies, and one that has lost its disk must not rejoin under its old id.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use gorums::quorum::{QuorumRule, Successes, majority};
use gorums::testing::sim;
use gorums::{Code, Configuration, QuorumError, ServiceError};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::lock;

/// Limits how often one proposal backs off, because constant contention could keep it busy forever.
const BACKOFFS: u32 = 8;
/// The longest first backoff, in milliseconds. It lets a competitor finish an attempt, and doubles each time.
const FIRST_BACKOFF_MS: u64 = 50;

/// Identifies and orders the attempts. No two proposers use the same ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Increases with each of the proposer's attempts.
    pub round: u64,
    /// The proposer's id, which breaks ties.
    pub proposer: u64,
}

/// A ballot and its proposed value.
pub type Proposal = (Ballot, u64);

/// An acceptor's rejection, which contains the higher ballot that it has promised.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("already promised a higher ballot: {0:?}")]
pub struct Refusal(pub Ballot);

impl ServiceError for Refusal {
    type Codec = gorums::Postcard;
    const NAME: &str = "protocols.paxos.Refusal";

    fn code(&self) -> Code {
        Code::FailedPrecondition
    }

    fn is_ambiguous(&self) -> bool {
        false
    }
}

/// A Paxos acceptor. It rejects a stale ballot with an error, so that the proposer fails as soon as a
/// majority is out of reach.
#[gorums::service(package = "protocols.paxos", codec = "postcard", mock)]
pub trait Acceptor {
    /// Phase 1: promises to reject lower ballots, and returns the last accepted proposal.
    #[quorumcall(idempotent)]
    async fn prepare(&self, ballot: Ballot) -> Result<Option<Proposal>, Refusal>;

    /// Phase 2: accepts a proposal, unless the acceptor has promised a higher ballot.
    #[quorumcall(idempotent)]
    async fn accept(&self, ballot: Ballot, value: u64) -> Result<(), Refusal>;
}

/// An acceptor's durable state.
#[derive(Clone, Copy, Debug, Default)]
struct Memory {
    promised: Ballot,
    accepted: Option<Proposal>,
}

/// An in-memory acceptor.
#[derive(Clone, Debug, Default)]
pub struct Node(Arc<Mutex<Memory>>);

impl Acceptor for Node {
    async fn prepare(&self, ballot: Ballot) -> Result<Option<Proposal>, Refusal> {
        let mut memory = lock(&self.0);
        promise(&mut memory, ballot)?;
        Ok(memory.accepted)
    }

    async fn accept(&self, ballot: Ballot, value: u64) -> Result<(), Refusal> {
        let mut memory = lock(&self.0);
        promise(&mut memory, ballot)?;
        memory.accepted = Some((ballot, value));
        Ok(())
    }
}

/// Promises to reject ballots below `ballot`. Fails if a higher ballot has already been promised.
fn promise(memory: &mut Memory, ballot: Ballot) -> Result<(), Refusal> {
    if ballot < memory.promised {
        return Err(Refusal(memory.promised));
    }
    memory.promised = ballot;
    Ok(())
}

/// A client that proposes values to the acceptors.
#[derive(Debug)]
pub struct Proposer {
    ballot: Ballot,
    nodes: Configuration,
}

impl Proposer {
    /// Creates a proposer. All proposers must use the same nodes.
    pub fn new(nodes: Configuration) -> Self {
        // The id is random, because a proposer that restarts has forgotten which ballots it has used.
        Self { ballot: Ballot { round: 0, proposer: sim::random(..) }, nodes }
    }

    /// Returns the highest ballot that the proposer has used or has to exceed, with the proposer's own id.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Gets a value chosen: either `own`, or a value that may have been chosen earlier. Returns the chosen
    /// value, which never changes afterwards.
    ///
    /// # Errors
    ///
    /// Fails if too many acceptors are unavailable, or if competing proposers preempt every attempt. If the
    /// error is ambiguous, the proposed value may still be chosen later.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the proposed value may still be chosen.
    pub async fn propose(&mut self, own: u64) -> Result<u64, QuorumError> {
        let mut backoffs = 0;
        let mut is_ballot_current = false;
        let mut ambiguous_error = None;
        loop {
            let error = match self.try_propose(own).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            let is_refused = error.service_errors::<Refusal>().next().is_some();
            if !is_refused || (is_ballot_current && backoffs == BACKOFFS) {
                // Even if this attempt had no effect, an earlier one may have left `own` with an acceptor.
                return Err(if error.is_ambiguous() { error } else { ambiguous_error.unwrap_or(error) });
            }
            if error.is_ambiguous() {
                ambiguous_error = Some(error);
            }

            // The ballot may be stale, at first or after a backoff. One refusal then only reveals the current
            // ballot, and it takes a second one to show that there is a competitor.
            if is_ballot_current {
                sleep(Duration::from_millis(sim::random(..FIRST_BACKOFF_MS << backoffs))).await;
                backoffs += 1;
            }
            is_ballot_current = !is_ballot_current;
        }
    }

    /// Like [`propose`](Self::propose), but makes only one attempt. Even without contention, a new proposer's
    /// first attempt can be refused, because it does not know the promised ballot yet.
    pub async fn try_propose(&mut self, own: u64) -> Result<u64, QuorumError> {
        self.ballot.round += 1;
        self.attempt(own).await.inspect_err(|error| {
            // The next ballot must exceed those that the acceptors have promised.
            let rounds = error.service_errors::<Refusal>().map(|(_, Refusal(promised))| promised.round);
            self.ballot.round = rounds.fold(self.ballot.round, u64::max);
        })
    }

    async fn attempt(&self, own: u64) -> Result<u64, QuorumError> {
        let promised = self.nodes.prepare(self.ballot).decide(majority().map(latest)).await?;
        let value = promised.map_or(own, |(_, value)| value);

        self.nodes.accept(self.ballot, value).essential(true).majority().await?;
        Ok(value)
    }
}

/// Returns the accepted proposal with the highest ballot. If a value has been chosen, this proposal contains
/// it.
fn latest(promises: Successes<Option<Proposal>>) -> Option<Proposal> {
    promises.into_iter().filter_map(|(_, accepted)| accepted).max()
}

#[cfg(test)]
mod tests;

//! Single-value consensus that tolerates the crash of a minority of the nodes.
//!
//! Based on "Paxos Made Simple" (Lamport, 2001). The proposers are clients, and the acceptors are nodes.

use std::sync::{Arc, Mutex};

use gorums::quorum::{QuorumRule, Successes, majority};
use gorums::{Code, Configuration, QuorumError, ServiceError};
use serde::{Deserialize, Serialize};

use crate::lock;

/// Identifies and orders the attempts. No two proposers use the same ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Increases with each of the proposer's attempts.
    pub round: u64,
    /// The proposer's id, which breaks ties.
    pub proposer: u32,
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

/// An in-memory acceptor. In production, its state must survive a restart, and be on disk before it replies.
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
    /// Creates a proposer. The id must be unique, and a proposer that restarts needs a new one.
    pub fn new(id: u32, nodes: Configuration) -> Self {
        Self { ballot: Ballot { round: 0, proposer: id }, nodes }
    }

    /// Makes one attempt to get a value chosen: either `own`, or a value that may have been chosen earlier.
    /// Returns the chosen value, which never changes afterwards.
    ///
    /// # Errors
    ///
    /// Fails if competing proposers or timeouts leave the attempt without a majority. Retry after a random
    /// delay. The proposed value may still be chosen later.
    pub async fn propose(&mut self, own: u64) -> Result<u64, QuorumError> {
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

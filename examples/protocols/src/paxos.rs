//! Consensus on one value, among nodes of which a minority may crash.
//!
//! After "Paxos Made Simple" (Lamport, 2001). The proposers are clients, and the acceptors the nodes.

use std::sync::{Arc, Mutex};

use gorums::quorum::{QuorumRule, Successes, majority};
use gorums::{Code, Configuration, QuorumError, ServiceError};
use serde::{Deserialize, Serialize};

use crate::lock;

/// The number of an attempt. Two proposers never take the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Rises with each attempt of a proposer.
    pub round: u64,
    /// Who tries.
    pub proposer: u32,
}

/// A ballot, and the value that is proposed in it.
pub type Proposal = (Ballot, u64);

/// An acceptor has promised to follow this later ballot.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("promised to follow {0:?}")]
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

/// An acceptor. It refuses with an error, so that a proposer learns as early as can be that a majority will not follow it.
#[gorums::service(package = "protocols.paxos", codec = "postcard", mock)]
pub trait Acceptor {
    /// Phase 1: asks for a promise to ignore earlier ballots. Returns the latest proposal that was accepted.
    #[quorumcall(idempotent)]
    async fn prepare(&self, ballot: Ballot) -> Result<Option<Proposal>, Refusal>;

    /// Phase 2: asks to accept a proposal.
    #[quorumcall(idempotent)]
    async fn accept(&self, ballot: Ballot, value: u64) -> Result<(), Refusal>;
}

/// What an acceptor must not forget.
#[derive(Clone, Copy, Debug, Default)]
struct Memory {
    promised: Ballot,
    accepted: Option<Proposal>,
}

/// A node. What it remembers has to outlast its process, and be on disk before it answers.
#[derive(Clone, Debug, Default)]
pub struct Node(Arc<Mutex<Memory>>);

impl Acceptor for Node {
    async fn prepare(&self, ballot: Ballot) -> Result<Option<Proposal>, Refusal> {
        Ok(follow(&mut lock(&self.0), ballot)?.accepted)
    }

    async fn accept(&self, ballot: Ballot, value: u64) -> Result<(), Refusal> {
        follow(&mut lock(&self.0), ballot)?.accepted = Some((ballot, value));
        Ok(())
    }
}

/// Takes part in a ballot, unless it was promised not to.
fn follow(memory: &mut Memory, ballot: Ballot) -> Result<&mut Memory, Refusal> {
    memory.promised = memory.promised.max(ballot);
    if memory.promised == ballot { Ok(memory) } else { Err(Refusal(memory.promised)) }
}

/// Proposes values.
#[derive(Debug)]
pub struct Proposer {
    ballot: Ballot,
    nodes: Configuration,
}

impl Proposer {
    /// A proposer with an id that no other has, nor this one had before it was started again.
    pub fn new(id: u32, nodes: Configuration) -> Self {
        Self { ballot: Ballot { round: 0, proposer: id }, nodes }
    }

    /// Makes one attempt to have a value chosen: its own, or one that may have been chosen before. Gives the value that is
    /// chosen then, for good.
    ///
    /// # Errors
    ///
    /// No majority followed, as others are trying as well, or did not answer in time. To be tried again, after a pause that
    /// differs from that of the others. What was proposed may be chosen later all the same.
    pub async fn propose(&mut self, own: u64) -> Result<u64, QuorumError> {
        self.ballot.round += 1;
        self.attempt(own).await.inspect_err(|error| {
            // The next ballot has to beat those that the acceptors have promised to follow.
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

/// The proposal of the latest ballot that any of the acceptors has accepted: if a value is chosen, it is that.
fn latest(promises: Successes<Option<Proposal>>) -> Option<Proposal> {
    promises.into_iter().filter_map(|(_, accepted)| accepted).max()
}

#[cfg(test)]
mod tests;

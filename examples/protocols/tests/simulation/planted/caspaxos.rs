//! A register that runs one round of Paxos per operation. Each simulation can enable one planted bug.

use gorums::quorum::{QuorumRule, Successes, majority};
use gorums::testing::sim::{File, Sim};
use gorums::{Configuration, QuorumError, Server};
use protocols::paxos::{Acceptor, AcceptorClient, AcceptorServer, Ballot, Proposal, Refusal};
use tokio::sync::Mutex;

use super::{load, open, workload};
use crate::abd::Op;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    PromiseNotSynced,
    AcceptNotSynced,
    AcceptIgnoresPromise,
    /// Accepting a ballot does not raise the acceptor's promise to that ballot.
    AcceptKeepsPromise,
    BallotWithoutProposer,
    /// A proposer adopts the value from an arbitrary promise, instead of the one with the highest ballot.
    AnyValueAdopted,
    ReadSkipsAccept,
    /// A write is retried even though it may have taken effect.
    AmbiguousWriteRetried,
    /// A node stores a single ballot for both phases, so promising a higher ballot makes its accepted value
    /// look newer than it is.
    PromiseRenewsAccepted,
}

pub const BUGS: &[Bug] = &[
    Bug::PromiseNotSynced,
    Bug::AcceptNotSynced,
    Bug::AcceptIgnoresPromise,
    Bug::BallotWithoutProposer,
    Bug::AnyValueAdopted,
    Bug::ReadSkipsAccept,
    Bug::AmbiguousWriteRetried,
    Bug::PromiseRenewsAccepted,
];
pub const HARD_BUGS: &[Bug] = &[Bug::AcceptKeepsPromise];

pub async fn script(sim: Sim, bug: Option<Bug>) {
    for id in 1..=3 {
        sim.node(id, async move |host| {
            let node = Node { file: Mutex::new(open(&host, "acceptor")), bug };
            host.serve(Server::builder().add_service(AcceptorServer::new(node))).await
        });
    }

    sim.workload(workload().tolerates(1), async move |client| {
        let nodes = client.host().configuration().connect_lazy()?;
        let id = if bug == Some(Bug::BallotWithoutProposer) { 0 } else { client.id() };
        let mut proposer = Proposer { nodes, ballot: Ballot { round: 0, proposer: id.into() }, bug };
        client.run(async |op| proposer.execute(&op).await).await
    })
    .await;
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Stored {
    promised: Ballot,
    accepted: Option<Proposal>,
}

struct Node {
    /// Locked during a sync, so that no reply depends on a state that may still be lost.
    file: Mutex<File>,
    bug: Option<Bug>,
}

impl Node {
    /// Saves the state, but skips the sync if `skips_sync` is this node's planted bug.
    async fn save(&self, file: &File, stored: &Stored, skips_sync: Bug) {
        file.replace(&postcard::to_vec(stored).unwrap()).unwrap();
        if self.bug != Some(skips_sync) {
            file.sync().await.unwrap();
        }
    }
}

impl Acceptor for Node {
    async fn prepare(&self, ballot: Ballot) -> Result<Option<Proposal>, Refusal> {
        let file = self.file.lock().await;
        let Stored { promised, accepted } = load(&file);
        if ballot < promised {
            return Err(Refusal(promised));
        }

        let renews = self.bug == Some(Bug::PromiseRenewsAccepted);
        let kept = accepted.map(|(old, value)| (if renews { ballot } else { old }, value));
        self.save(&file, &Stored { promised: ballot, accepted: kept }, Bug::PromiseNotSynced).await;
        Ok(accepted)
    }

    async fn accept(&self, ballot: Ballot, value: u64) -> Result<(), Refusal> {
        let file = self.file.lock().await;
        let Stored { promised, .. } = load(&file);
        if ballot < promised && self.bug != Some(Bug::AcceptIgnoresPromise) {
            return Err(Refusal(promised));
        }

        let promised =
            if self.bug == Some(Bug::AcceptKeepsPromise) { promised } else { promised.max(ballot) };
        self.save(&file, &Stored { promised, accepted: Some((ballot, value)) }, Bug::AcceptNotSynced).await;
        Ok(())
    }
}

struct Proposer {
    nodes: Configuration,
    ballot: Ballot,
    bug: Option<Bug>,
}

impl Proposer {
    /// Tries twice, because the first ballot is usually outdated.
    async fn execute(&mut self, op: &Op) -> Result<u64, Failed> {
        match self.attempt(op).await {
            Err(failed) if !failed.has_proposed => self.attempt(op).await,
            Err(failed) if self.bug == Some(Bug::AmbiguousWriteRetried) => {
                self.attempt(op).await.or(Err(failed))
            }
            result => result,
        }
    }

    async fn attempt(&mut self, op: &Op) -> Result<u64, Failed> {
        self.ballot.round += 1;
        let ballot = self.ballot;
        let bug = self.bug;

        let adopt = move |promises: Successes<Option<Proposal>>| {
            let mut accepted = promises.into_iter().filter_map(|(_, accepted)| accepted);
            if bug == Some(Bug::AnyValueAdopted) {
                accepted.next()
            } else {
                accepted.max_by_key(|(ballot, _)| *ballot)
            }
        };

        let adopted = self.nodes.prepare(ballot).decide(majority().map(adopt)).await;
        let adopted = adopted.map_err(|error| self.fail(error, false))?;
        let current = adopted.map_or(0, |(_, value)| value);

        let value = match op {
            Op::Read if bug == Some(Bug::ReadSkipsAccept) => return Ok(current),
            Op::Read => current,
            Op::Write(value) => *value,
        };
        let accepted = self.nodes.accept(ballot, value).majority().await;
        accepted.map(|()| value).map_err(|error| self.fail(error, true))
    }

    /// Wraps the error, and raises the round so that the next ballot exceeds the acceptors' promises.
    fn fail(&mut self, error: QuorumError, has_proposed: bool) -> Failed {
        let rounds = error.service_errors::<Refusal>().map(|(_, Refusal(promised))| promised.round);
        self.ballot.round = rounds.fold(self.ballot.round, u64::max);
        Failed { error, has_proposed }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{error}")]
struct Failed {
    error: QuorumError,
    /// Whether the attempt failed in the accept phase. The prepare phase never changes the value.
    has_proposed: bool,
}

impl gorums::testing::sim::OperationError for Failed {
    fn is_ambiguous(&self) -> bool {
        self.has_proposed
    }
}

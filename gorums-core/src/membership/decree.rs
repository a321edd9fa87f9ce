//! Agreement on the next view. The members run one instance of single-decree Paxos per epoch, and one for the
//! [cluster id](super::cluster_id).
//!
//! The algorithm follows "Paxos Made Simple" (Lamport, 2001), with one instance per configuration as in
//! "RAMBO: A Reconfigurable Atomic Memory Service" (Lynch, Shvartsman, DISC 2002). This module performs no
//! I/O.

use crate::membership::view::View;

/// A ballot number. Two proposers never use the same one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct Ballot {
    #[prost(uint64, tag = "1")]
    pub(super) round: u64,
    /// The id of the proposing node.
    #[prost(uint32, tag = "2")]
    pub(super) proposer: u32,
}

/// A request to an acceptor. Without a view, it asks for a promise to ignore earlier ballots (Paxos phase 1).
/// With a view, it asks the acceptor to accept that view (phase 2).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Vote {
    /// The current view's epoch. The vote decides the view that follows it.
    #[prost(uint64, tag = "1")]
    pub(super) epoch: u64,
    #[prost(message, required, tag = "2")]
    pub(super) ballot: Ballot,
    #[prost(message, optional, tag = "3")]
    pub(super) view: Option<View>,
}

/// The last view that an acceptor accepted, and its ballot.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Accepted {
    #[prost(message, required, tag = "1")]
    pub(super) ballot: Ballot,
    /// The accepted view, or `None` if the acceptor has not accepted one.
    #[prost(message, optional, tag = "2")]
    pub(super) view: Option<View>,
}

/// A request to vote on the cluster id. With an empty id, it asks the acceptor for a promise (Paxos phase 1).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Claim {
    #[prost(message, required, tag = "1")]
    pub(super) ballot: Ballot,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) cluster: Vec<u8>,
}

/// The persistent state of a member: the newest view that it knows, and its votes on the next one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Acceptor {
    #[prost(message, required, tag = "1")]
    pub(super) view: View,
    #[prost(message, required, tag = "2")]
    pub(super) promised: Ballot,
    #[prost(message, required, tag = "3")]
    pub(super) accepted: Accepted,
    /// Unlike votes on a view, votes on the cluster id persist across epochs.
    #[prost(message, optional, tag = "4")]
    pub(super) id_promised: Option<Ballot>,
    #[prost(message, optional, tag = "5")]
    pub(super) id_accepted: Option<Claim>,
}

impl Acceptor {
    pub(super) fn new(view: View) -> Self {
        Self { view, ..Self::default() }
    }

    /// Merges in any new information from a view of the same cluster.
    pub(super) fn learn(&mut self, view: &View) {
        let Some(view) = self.view.merged(view) else { return };
        if view.epoch > self.view.epoch {
            (self.promised, self.accepted) = Default::default();
        }
        if view.cluster_id().is_some() {
            (self.id_promised, self.id_accepted) = (None, None);
        }
        self.view = view;
    }

    /// Returns a new ballot for the local proposer, higher than any that the acceptor has seen. The acceptor
    /// promises it immediately, so that no ballot is used twice, even after a restart.
    ///
    /// Returns `None` if the acceptor is in another epoch, or if no higher ballot exists.
    pub(super) fn ballot(&mut self, epoch: u64, proposer: u32) -> Option<Ballot> {
        let ballot = Ballot { round: self.promised.round.checked_add(1)?, proposer };
        self.vote(Vote { epoch, ballot, view: None }).map(|_| ballot)
    }

    /// Handles a vote. Returns `None` if the acceptor is in another epoch, or has promised to ignore this
    /// ballot.
    pub(super) fn vote(&mut self, vote: Vote) -> Option<Accepted> {
        let Vote { epoch, ballot, view } = vote;
        if epoch != self.view.epoch || ballot < self.promised {
            return None;
        }

        self.promised = ballot;
        if view.is_some() {
            self.accepted = Accepted { ballot, view };
        }
        Some(self.accepted.clone())
    }

    /// Like [`ballot`](Self::ballot), but for the cluster id. The new ballot is higher than `seen`. It is
    /// also higher than all ballots from earlier epochs, whose proposers may since have left the cluster.
    pub(super) fn id_ballot(&mut self, epoch: u64, proposer: u32, seen: Ballot) -> Option<Ballot> {
        let round = seen.max(self.id_promised.unwrap_or_default()).round.max(epoch.saturating_mul(1 << 32));
        let ballot = Ballot { round: round.checked_add(1)?, proposer };
        self.vote_on_id(epoch, proposer, Claim { ballot, cluster: Vec::new() }).then_some(ballot)
    }

    /// Handles a vote on the cluster id at node `own`. Returns whether the node promised or accepted.
    pub(super) fn vote_on_id(&mut self, epoch: u64, own: u32, claim: Claim) -> bool {
        let view = &self.view;
        let is_open = epoch == view.epoch && !view.is_changing() && view.cluster_id().is_none();
        if !is_open || !view.contains(own) || Some(claim.ballot) < self.id_promised {
            return false;
        }

        self.id_promised = Some(claim.ballot);
        if !claim.cluster.is_empty() {
            self.id_accepted = Some(claim);
        }
        true
    }

    /// Stores a claim handed over by a previous member, unless this acceptor has accepted one with a higher
    /// ballot.
    pub(super) fn inherit_id(&mut self, claim: Option<Claim>) {
        let ballot = |claim: &Option<Claim>| claim.as_ref().map(|claim| claim.ballot);
        if self.view.cluster_id().is_none() && ballot(&claim) >= ballot(&self.id_accepted) {
            self.id_accepted = claim;
        }
    }
}

/// Returns the view to propose once a quorum has promised: the view that may already have been chosen, or
/// else `own`.
pub(super) fn proposal(promises: impl IntoIterator<Item = Accepted>, own: View) -> View {
    let latest = promises.into_iter().max_by_key(|accepted| accepted.ballot);
    latest.and_then(|accepted| accepted.view).unwrap_or(own)
}

#[cfg(test)]
mod tests;

//! Agreement of the members on the next view: one instance of single-decree Paxos for each epoch, and one for the
//! [cluster id](super::naming).
//!
//! After "Paxos Made Simple" (Lamport, 2001); one instance for each configuration, as in "RAMBO: A Reconfigurable Atomic Memory
//! Service" (Lynch, Shvartsman, DISC 2002). There is no I/O here.

use crate::membership::view::View;

/// The number of a ballot. Two proposers never use the same one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct Ballot {
    #[prost(uint64, tag = "1")]
    pub(super) round: u64,
    /// The node that proposes.
    #[prost(uint32, tag = "2")]
    pub(super) proposer: u32,
}

/// A request to an acceptor: without a view, to promise to ignore earlier ballots (Paxos phase 1); with a view, to accept it
/// (phase 2).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Vote {
    /// The epoch of the current view. The vote is on the next one.
    #[prost(uint64, tag = "1")]
    pub(super) epoch: u64,
    #[prost(message, required, tag = "2")]
    pub(super) ballot: Ballot,
    #[prost(message, optional, tag = "3")]
    pub(super) view: Option<View>,
}

/// The view that an acceptor has accepted last.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Accepted {
    #[prost(message, required, tag = "1")]
    pub(super) ballot: Ballot,
    /// `None` if it has not accepted any view.
    #[prost(message, optional, tag = "2")]
    pub(super) view: Option<View>,
}

/// A vote on the cluster id. Without an id, it asks for a promise.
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
    /// The votes on the cluster id outlast the epochs.
    #[prost(message, optional, tag = "4")]
    pub(super) id_promised: Option<Ballot>,
    #[prost(message, optional, tag = "5")]
    pub(super) id_accepted: Option<Claim>,
}

impl Acceptor {
    pub(super) fn new(view: View) -> Self {
        Self { view, ..Self::default() }
    }

    /// Takes what is new in a view of the same cluster.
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

    /// Returns a new ballot for the proposer on the same node, higher than all ballots that the acceptor has seen. The
    /// acceptor promises it at once, so that no ballot is used twice, even after a restart. `None` if it knows another epoch,
    /// or no higher ballot exists.
    pub(super) fn ballot(&mut self, epoch: u64, proposer: u32) -> Option<Ballot> {
        let ballot = Ballot { round: self.promised.round.checked_add(1)?, proposer };
        self.vote(Vote { epoch, ballot, view: None }).map(|_| ballot)
    }

    /// `None` if it knows another epoch, or has promised to ignore this ballot.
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

    /// Like [`ballot`](Self::ballot), for the cluster id. It is above `seen`, and above all ballots of earlier epochs, whose
    /// members may have left.
    pub(super) fn id_ballot(&mut self, epoch: u64, proposer: u32, seen: Ballot) -> Option<Ballot> {
        let round = seen.max(self.id_promised.unwrap_or_default()).round.max(epoch.saturating_mul(1 << 32));
        let ballot = Ballot { round: round.checked_add(1)?, proposer };
        self.vote_on_id(epoch, proposer, Claim { ballot, cluster: Vec::new() }).then_some(ballot)
    }

    /// Returns whether the node `own` has promised or accepted.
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

    /// Keeps an id that an earlier member has accepted, unless it has accepted one in a later ballot.
    pub(super) fn inherit_id(&mut self, claim: Option<Claim>) {
        let ballot = |claim: &Option<Claim>| claim.as_ref().map(|claim| claim.ballot);
        if self.view.cluster_id().is_none() && ballot(&claim) >= ballot(&self.id_accepted) {
            self.id_accepted = claim;
        }
    }
}

/// The view to propose after a quorum has promised: the one that may already have been chosen, or else `own`.
pub(super) fn proposal(promises: impl IntoIterator<Item = Accepted>, own: View) -> View {
    let latest = promises.into_iter().max_by_key(|accepted| accepted.ballot);
    latest.and_then(|accepted| accepted.view).unwrap_or(own)
}

#[cfg(test)]
mod tests;

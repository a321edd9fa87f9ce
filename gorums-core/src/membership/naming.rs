//! How the members agree on the id of their cluster, at its founding or after an upgrade.
//!
//! This is an instance of single-decree Paxos of its own, so it takes no epoch. It needs a majority of the members, and rests
//! while they change. Nodes of release 0.1.1 take no part, but may change the members. So before a node votes for other
//! members, it hands the id that it has accepted to half of them: every later majority then finds an id that was chosen.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;

use crate::configuration::QuorumTarget;
use crate::membership::decree::{Acceptor, Claim};
use crate::membership::lineage::Relation;
use crate::membership::member::{HandlerFuture, Member};
use crate::membership::messages::{NAME, Name, Named, foreign};
use crate::membership::view::{Nodes, View, ids};

/// Members propose one after the other, this far apart.
const STAGGER: Duration = Duration::from_millis(20);
const ATTEMPTS: usize = 4;

impl Member {
    /// Learns the id from the others, or makes them agree on one. After a failure, a later request starts it again.
    pub(super) async fn name_cluster(self: Arc<Self>) {
        let rank = self.view().members.keys().take_while(|id| **id < self.id).count().min(8);
        for _ in 0..ATTEMPTS {
            sleep(STAGGER * rank as u32).await;
            if let Err(error) = self.propose_id().await {
                tracing::debug!(%error, "the cluster has no id yet");
                return;
            }
            if self.view().cluster_id().is_some() {
                return;
            }
        }
    }

    /// Runs one ballot. It ends early if the id turns up, or another ballot overtakes it.
    async fn propose_id(&self) -> Result<(), Status> {
        self.learn(self.members.view()).await?;
        let (view, id) = (self.view(), self.id);
        if view.cluster_id().is_some() {
            return Ok(());
        }
        let ask = |name| self.ask_about_id(name, &view.members, view.members.len() / 2 + 1);
        let query = Name { view: view.clone(), ..Name::default() };
        // This writes nothing, however long most members stay old.
        let seen = ask(query.clone()).await?.iter().map(|named| named.promised).max().unwrap_or_default();
        let epoch = view.epoch;
        let begin = move |acceptor: &mut Acceptor| acceptor.id_ballot(epoch, id, seen).is_some();
        let (Acceptor { id_promised: Some(ballot), .. }, true) = self.update(Box::new(begin)).await? else {
            return Ok(());
        };
        let promises =
            ask(Name { vote: Some(Claim { ballot, cluster: Vec::new() }), ..query.clone() }).await?;
        if !promises.iter().all(|named| named.has_voted) {
            return Ok(());
        }
        let latest = promises.into_iter().filter_map(|named| named.accepted).max_by_key(|claim| claim.ballot);
        let cluster = latest.map_or_else(|| self.members.new_id(), |claim| claim.cluster);
        let votes = ask(Name { vote: Some(Claim { ballot, cluster: cluster.clone() }), ..query }).await?;
        if votes.iter().all(|named| named.has_voted) {
            let view = View { cluster, ..view.clone() };
            self.learn(view.clone()).await?;
            ask(Name { view, ..Name::default() }).await?;
        }
        Ok(())
    }

    /// Returns the first `needed` answers of these nodes, and learns from them.
    async fn ask_about_id(&self, name: Name, nodes: &Nodes, needed: usize) -> Result<Vec<Named>, Status> {
        let nodes = self.members.configuration().only(ids(nodes));
        let mut replies = QuorumTarget::quorum_call(&nodes, &NAME, name).send();
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        while answers.len() < needed {
            let Some(reply) = replies.next().await else {
                return Err(Status::unavailable(failures.join("; ")));
            };
            match reply.result {
                Ok(named) if reply.node == named.id => {
                    self.learn(named.view.clone()).await?;
                    answers.push(named);
                }
                Ok(named) => failures.push(format!("node {} answers for node {}", named.id, reply.node)),
                Err(error) => failures.push(error.to_string()),
            }
        }
        // The other nodes still get the request.
        replies.detach().await;
        Ok(answers)
    }

    /// Handles [`NAME`].
    pub(super) fn answer_about_id(self: Arc<Self>, name: Name) -> HandlerFuture<Named> {
        Box::pin(async move {
            let (Name { view, vote, inherited }, own, id) = (name, self.view(), self.id);
            if own.epoch == 0 || own.strict_relation(&view) != Relation::Same {
                return Err(foreign(id, &own, view.lineage()));
            }
            let epoch = view.epoch;
            self.learn(view).await?;
            let vote = move |acceptor: &mut Acceptor| {
                acceptor.inherit_id(inherited);
                vote.is_some_and(|vote| acceptor.vote_on_id(epoch, id, vote))
            };
            let (Acceptor { view, id_promised, id_accepted, .. }, has_voted) =
                self.update(Box::new(vote)).await?;
            Ok(Named {
                id,
                view,
                has_voted,
                promised: id_promised.unwrap_or_default(),
                accepted: id_accepted,
            })
        })
    }

    /// Makes sure that every majority of the `next` members has what this node knows about the id.
    pub(super) async fn hand_over_id(&self, own: Acceptor, next: &Nodes) -> Result<(), Status> {
        let knows_nothing = own.view.cluster_id().is_none() && own.id_accepted.is_none();
        if knows_nothing || next.keys().eq(own.view.members.keys()) {
            return Ok(());
        }
        let name = Name { view: own.view, vote: None, inherited: own.id_accepted };
        self.ask_about_id(name, next, next.len().div_ceil(2)).await.map(drop).map_err(|error| {
            Status::unavailable(format!(
                "half of the next members must store the cluster id: start or upgrade them, and request the change again: {}",
                error.message()
            ))
        })
    }
}

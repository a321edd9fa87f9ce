//! Makes a node with empty storage part of a cluster, either by starting one or by joining one.

use std::collections::BTreeMap;

use common::addresses::warn_of_undialable;
use futures_util::future::BoxFuture;
use gorums::ClusterId;
use openraft::errors::{InitializeError, RaftError};

use crate::error::Error;
use crate::network::Intended;
use crate::node::Node;
use crate::proto::Member;
use crate::types::Id;

/// The reason why a node that its peers have rejected does not start a cluster alone, even after `init`.
const KNOWN_MEMBER: &str = "this node has no data, but an existing cluster has recognized it as a member, so \
    starting alone would create a second cluster. If it has run before, replace it with a node that has a new \
    id and a new directory. Otherwise, list that cluster's members in --nodes";

impl Node {
    /// Bootstraps a cluster with these initial members, given by id and address, unless the node already
    /// belongs to one. Call this on every initial member, at every start, with the same list.
    ///
    /// A node with empty storage may have lost its data, so it waits for [`Storage::init`](crate::Storage::init),
    /// and then for a majority of the initial members to confirm that it is new. This happens in the
    /// background, and the node [fails](Self::failed) if it is not new.
    ///
    /// # Errors
    ///
    /// Fails if this node is not in `members`, or has stopped. A node that a cluster has rejected as one of its
    /// members never starts alone.
    pub async fn initialize(&self, members: BTreeMap<Id, String>) -> Result<(), Error> {
        self.initialize_boxed(members).await
    }

    /// Lets a cluster [add](Self::add_learner) this node. Call this instead of
    /// [`initialize`](Self::initialize), at every start.
    ///
    /// The node accepts only the cluster with the id `cluster`. If that is `None`, it accepts only the
    /// cluster that `nodes` belong to. Once the node has a cluster id, it ignores both.
    ///
    /// # Errors
    ///
    /// Fails if the storage is empty, `cluster` is `None`, and `nodes` has no node other than this one. Also
    /// fails if an address is invalid.
    pub fn join(&self, nodes: BTreeMap<Id, String>, cluster: Option<ClusterId>) -> Result<(), Error> {
        self.inner.setup.close()?;

        let admission = &self.inner.admission;
        if let Some(id) = cluster {
            admission.intend(Intended::Cluster(id));
            return Ok(());
        }

        // This node may have taken over the address of the member that it replaces.
        let mut others = members_at(nodes);
        others.retain(|id, member| *id != self.id() && member.address != self.inner.options.address);

        if !others.is_empty() {
            self.inner
                .peers
                .of_any_cluster(others.iter())
                .map_err(|error| Error::Invalid(error.to_string()))?;
            admission.intend(Intended::ClusterOf(others));
        } else if !self.inner.standing.takes_part() {
            return Err(Error::Invalid(
                "a new node must know which cluster to join: list its members in --nodes, or pass \
                 --cluster-id"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Lets the first cluster that calls this node add it.
    #[cfg(feature = "testing")]
    pub(crate) fn join_any(&self) {
        self.inner.admission.intend(Intended::Any);
    }

    /// Boxes the future so that it is compiled in this crate, like [`start_boxed`](Self::start_boxed).
    fn initialize_boxed(&self, members: BTreeMap<Id, String>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.begin_founding(members))
    }

    async fn begin_founding(&self, members: BTreeMap<Id, String>) -> Result<(), Error> {
        warn_of_undialable(members.iter().map(|(id, address)| (*id, address.as_str())));
        let members = members_at(members);
        let standing = &self.inner.standing;
        self.inner.listed.get_or_init(|| members.clone());

        if standing.takes_part() {
            self.spawn(self.clone().check_addresses(members.clone()));
            return self.found(members).await;
        }
        if !members.contains_key(&self.id()) {
            return Err(Error::Invalid(format!("node {} is not one of the initial members", self.id())));
        }

        if members.len() == 1 && self.inner.was_rejected {
            return Err(Error::Invalid(KNOWN_MEMBER.to_owned()));
        }

        if members.len() == 1 && self.is_declared() {
            self.found(members).await?;
            standing.join();
        } else if standing.begin_enrolling() {
            self.spawn(self.clone().found_once_enrolled(members));
        }
        Ok(())
    }

    pub(super) async fn found(&self, members: BTreeMap<Id, Member>) -> Result<(), Error> {
        match self.inner.raft.initialize(members).await {
            Ok(()) => {
                // Calls from peers are checked against the membership in the metrics, so wait for the metrics
                // to catch up.
                let wait = self.inner.raft.wait(None);
                let published =
                    wait.metrics(|now| now.membership_config.nodes().next().is_some(), "members").await;
                published.map(drop).map_err(|error| Error::Stopped(error.to_string()))
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Error::Invalid(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(Error::Stopped(fatal.to_string())),
        }
    }
}

fn members_at(addresses: BTreeMap<Id, String>) -> BTreeMap<Id, Member> {
    addresses.into_iter().map(|(id, address)| (id, Member { address })).collect()
}

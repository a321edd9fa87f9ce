//! Lets arbitrary clients act as the nodes of quorum calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::balance::Balancers;
use crate::call::each::{Each, Peer};
use crate::error::ConfigError;
use crate::id::{AsNodeId, NodeId};

/// A set of your own clients, such as tonic clients, used as nodes in quorum calls.
///
/// ```
/// # #[derive(Clone)] struct StoreClient;
/// # impl StoreClient { async fn put(&mut self, _: u64) -> Result<(), gorums::Status> { Ok(()) } }
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (a, b, c) = (StoreClient, StoreClient, StoreClient);
/// let replicas = gorums::Clients::new([(1, a), (2, b), (3, c)])?;
/// replicas.each(|mut client| async move { client.put(7).await }).majority().await?;
/// # Ok(()) }
/// ```
///
/// Create it once and reuse it: it tracks each client's stragglers and measures latencies for staged calls.
/// Clones share this state.
pub struct Clients<C> {
    clients: Arc<[(Peer, C)]>,
    balancers: Arc<Balancers>,
}

impl<C> Clients<C> {
    /// Creates a set from `(id, client)` pairs. Rules and errors refer to the clients by these node ids.
    ///
    /// # Errors
    ///
    /// Fails if there are no clients, or if an id is 0 or a duplicate.
    pub fn new<I: AsNodeId>(clients: impl IntoIterator<Item = (I, C)>) -> Result<Self, ConfigError> {
        let balancers = Arc::default();
        let mut seen = BTreeMap::new();
        let named = clients.into_iter().enumerate().map(|(index, (id, client))| {
            let name = format!("the client at index {index}");
            let id = NodeId::new(id.number()).ok_or_else(|| ConfigError::ZeroId { address: name.clone() })?;
            match seen.insert(id, name.clone()) {
                Some(first) => Err(ConfigError::DuplicateId { id, first, second: name }),
                None => Ok((Peer::new_client(id, &balancers), client)),
            }
        });

        let clients: Arc<[_]> = named.collect::<Result<_, _>>()?;
        if clients.is_empty() { Err(ConfigError::NoClients) } else { Ok(Self { clients, balancers }) }
    }

    /// Creates a quorum call that runs `function` with a clone of each client.
    pub fn each<'a, T, E, F>(&self, mut function: impl FnMut(C) -> F + Send + 'a) -> Each<'a, T, E>
    where
        C: Clone + Send + Sync + 'a,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let clients = self.clients.clone();
        let peers = clients.iter().map(|(peer, _)| peer.clone()).collect();
        let timeout = Some(Duration::from_secs(5));
        let name = std::any::type_name_of_val(&function);

        Each::new(
            peers,
            timeout,
            name,
            Box::new(move |target, _| Box::pin(function(clients[target].1.clone()))),
        )
    }

    /// Selects clients (such as a shard's replicas) by id, in the order given. They share their counters with
    /// `self`.
    ///
    /// # Errors
    ///
    /// Fails if an id is unknown.
    pub fn select<I: AsNodeId>(&self, ids: impl IntoIterator<Item = I>) -> Result<Self, ConfigError>
    where
        C: Clone,
    {
        let mut selected = Vec::new();
        let mut unknown = Vec::new();
        for id in ids.into_iter().map(|id| id.number()) {
            match find(&self.clients, id) {
                Some(client) if find(&selected, id).is_none() => selected.push(client.clone()),
                Some(_) => {}
                None => unknown.push(id),
            }
        }

        if unknown.is_empty() {
            Ok(Self { clients: selected.into(), balancers: self.balancers.clone() })
        } else {
            Err(ConfigError::UnknownNodes(unknown))
        }
    }

    /// Returns a new set with `client` appended. If the id is already in use, the client replaces the old one
    /// in place and starts with fresh counters. The other clients share their counters with `self`.
    ///
    /// # Errors
    ///
    /// Fails if the id is 0.
    pub fn with_client(&self, id: impl AsNodeId, client: C) -> Result<Self, ConfigError>
    where
        C: Clone,
    {
        let id = NodeId::new(id.number())
            .ok_or_else(|| ConfigError::ZeroId { address: "the new client".into() })?;

        let mut clients = self.clients.to_vec();
        let added = (Peer::new_client(id, &self.balancers), client);
        match clients.iter_mut().find(|(peer, _)| peer.id() == id) {
            Some(known) => *known = added,
            None => clients.push(added),
        }
        Ok(Self { clients: clients.into(), balancers: self.balancers.clone() })
    }

    /// Returns a new set without the given ids, ignoring unknown ones. The remaining clients share their
    /// counters with `self`.
    #[must_use]
    pub fn without<I: AsNodeId>(&self, ids: impl IntoIterator<Item = I>) -> Self
    where
        C: Clone,
    {
        let ids: Vec<_> = ids.into_iter().map(|id| id.number()).collect();
        let kept = self.clients.iter().filter(|(peer, _)| !ids.contains(&peer.id().get()));
        Self { clients: kept.cloned().collect(), balancers: self.balancers.clone() }
    }

    /// The clients' ids, in order.
    pub fn node_ids(&self) -> impl Iterator<Item = NodeId> {
        self.clients.iter().map(|(peer, _)| peer.id())
    }

    /// The number of successful calls, excluding staged calls, whose function did not succeed for this
    /// client; `None` if the id is unknown.
    pub fn missed(&self, id: impl AsNodeId) -> Option<u64> {
        find(&self.clients, id.number()).map(|(peer, _)| peer.counters().missed_so_far())
    }
}

fn find<C>(clients: &[(Peer, C)], id: u32) -> Option<&(Peer, C)> {
    clients.iter().find(|(peer, _)| peer.id().get() == id)
}

impl<C> Clone for Clients<C> {
    fn clone(&self) -> Self {
        Self { clients: self.clients.clone(), balancers: self.balancers.clone() }
    }
}

impl_debug! { Clients<C>, |clients| ids = clients.node_ids().collect::<Vec<_>>() }

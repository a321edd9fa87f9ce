//! The mapping between nodes and their pinned public keys.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tonic::Status;

use crate::id::{AsNodeId, NodeId};
use crate::transport::Revocation;
use crate::transport::tls::{PublicKey, TlsError};
use crate::util::sync::Mutex;

/// The nodes' public keys, for mutual TLS without a CA or host names. Clones share the keys.
///
/// A [`Committee`](crate::Committee) pins its keys for you. Use this type if something else tracks the
/// addresses, or if a client outside the committee should identify itself with a key. Each node needs the
/// same id here as in your configurations.
///
/// ```
/// use gorums::{ClientTls, Configuration, PinnedKeys, PrivateKey, Server, ServerTls};
///
/// # let [key, second, third] = [1, 2, 3].map(|seed| PrivateKey::ed25519([seed; 32]));
/// # let (second, third) = (second.public_key(), third.public_key());
/// let keys = PinnedKeys::new([(1, key.public_key()), (2, second)])?;
/// let server = Server::builder().tls(ServerTls::pinned(&key, &keys));
/// let nodes = Configuration::builder().tls(ClientTls::pinned(&key, &keys));
/// // .. later, node 3 replaces node 2:
/// keys.replace([(1, key.public_key()), (3, third)])?;
/// # Ok::<(), gorums::TlsError>(())
/// ```
#[derive(Clone, Default)]
pub struct PinnedKeys(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    keys: Arc<KeyMap>,
    /// For each node that has authenticated with its key, the signal that ends its streams.
    proven: BTreeMap<NodeId, Revocation>,
    /// For each stream of a client whose key is not pinned, the signal that makes it reconnect.
    unpinned: Vec<(PublicKey, Revocation)>,
}

impl PinnedKeys {
    /// Pins a key for each node id.
    ///
    /// # Errors
    ///
    /// [`TlsError::BadPins`] if an id is 0, or if an id or a key is given twice.
    pub fn new<I: AsNodeId>(keys: impl IntoIterator<Item = (I, PublicKey)>) -> Result<Self, TlsError> {
        let pinned = Self::default();
        pinned.replace(keys).map(|()| pinned)
    }

    /// Replaces all keys. Nodes whose keys were removed or changed are disconnected immediately; others are
    /// unaffected. A connected client whose key becomes pinned reconnects as that node.
    ///
    /// # Errors
    ///
    /// Same as [`new`](Self::new). On error, the old keys stay in use.
    pub fn replace<I: AsNodeId>(
        &self,
        keys: impl IntoIterator<Item = (I, PublicKey)>,
    ) -> Result<(), TlsError> {
        let keys = KeyMap::new(keys).map_err(|reason| TlsError::BadPins { reason })?;
        self.set(&Arc::new(keys));
        Ok(())
    }

    /// Returns a node's key.
    pub fn key(&self, node: impl AsNodeId) -> Option<PublicKey> {
        self.0.lock().keys.key(NodeId::new(node.number())?).cloned()
    }

    /// Returns the node that this key is pinned for.
    pub fn node_id(&self, key: &PublicKey) -> Option<NodeId> {
        self.0.lock().keys.node_id(key)
    }

    pub(crate) fn set(&self, keys: &Arc<KeyMap>) {
        let mut state = self.0.lock();
        let mut revoked = Vec::new();
        let old = std::mem::replace(&mut state.keys, keys.clone());

        state.proven.retain(|&node, revocation| {
            let Err(reason) = keys.check(node, old.key(node)) else { return true };
            revoked.push((revocation.clone(), reason));
            false
        });

        state.unpinned.retain(|(key, revocation)| {
            let Some(node) = keys.node_id(key) else { return revocation.is_shared() };
            let reason = format!("the key {key} is now pinned for node {node}; reconnect");
            revoked.push((revocation.clone(), Status::unavailable(reason)));
            false
        });

        drop(state);
        for (revocation, reason) in revoked {
            revocation.revoke(reason);
        }
    }

    /// Returns the node that `key` is pinned for, if any, and a signal that fires when this changes.
    pub(crate) fn identify(&self, key: &PublicKey) -> (Option<NodeId>, Revocation) {
        let State { keys, proven, unpinned } = &mut *self.0.lock();
        if let Some(node) = keys.node_id(key) {
            return (Some(node), proven.entry(node).or_default().clone());
        }

        // Remove the entries of closed streams before growing the list. Reserving extra capacity keeps these
        // scans rare.
        if unpinned.len() == unpinned.capacity() {
            unpinned.retain(|(_, revocation)| revocation.is_shared());
            unpinned.reserve_exact(unpinned.len());
        }

        let revocation = Revocation::default();
        unpinned.push((key.clone(), revocation.clone()));
        (None, revocation)
    }

    /// Checks that a peer has presented the key pinned for `node`. Returns a signal that fires when that key
    /// is unpinned.
    pub(crate) fn verify(&self, node: NodeId, presented: Option<&PublicKey>) -> Result<Revocation, Status> {
        let mut state = self.0.lock();
        state.keys.check(node, presented)?;
        Ok(state.proven.entry(node).or_default().clone())
    }
}

impl_debug! { PinnedKeys, |pinned| nodes = pinned.0.lock().keys.by_node.len() }

/// A one-to-one map between nodes and keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyMap {
    by_node: HashMap<NodeId, PublicKey>,
    by_key: HashMap<PublicKey, NodeId>,
}

impl KeyMap {
    pub(crate) fn new<I: AsNodeId>(keys: impl IntoIterator<Item = (I, PublicKey)>) -> Result<Self, String> {
        let mut map = Self::default();
        for (id, key) in keys {
            let id = NodeId::new(id.number())
                .ok_or_else(|| format!("the key {key} has the id 0, but ids start at 1"))?;
            if map.by_node.insert(id, key.clone()).is_some() {
                return Err(format!("node {id} is listed twice; give each node one key"));
            }
            if let Some(first) = map.by_key.insert(key.clone(), id) {
                return Err(format!(
                    "nodes {first} and {id} have the same key {key}, so one server could vote twice"
                ));
            }
        }
        Ok(map)
    }

    pub(crate) fn key(&self, node: NodeId) -> Option<&PublicKey> {
        self.by_node.get(&node)
    }

    pub(crate) fn node_id(&self, key: &PublicKey) -> Option<NodeId> {
        self.by_key.get(key).copied()
    }

    fn check(&self, node: NodeId, presented: Option<&PublicKey>) -> Result<(), Status> {
        let expected = self.key(node);
        if expected.is_some() && expected == presented {
            return Ok(());
        }

        let actual = presented.map_or_else(|| "no key".to_owned(), |key| format!("the key {key}"));
        Err(Status::permission_denied(match expected {
            Some(key) => format!(
                "expected the key {key} for node {node}, but got {actual}; check its key and its address"
            ),
            None => {
                format!("no key is pinned for node {node}, which presented {actual}; is it in the committee?")
            }
        }))
    }
}

//! Committees: member lists that are decided outside of gorums.

use std::collections::HashMap;
use std::sync::Arc;

use crate::configuration::addition::{NodeSpec, check_distinct};
use crate::configuration::{Configuration, ConfigurationExt};
use crate::error::ConfigError;
use crate::id::{AsNodeId, NodeId};
use crate::link::dial::claims::IdSource;
use crate::link::node::Node;
use crate::peer::access::Access;
use crate::transport::Pins;
#[cfg(feature = "_tls")]
use crate::transport::tls::{KeyMap, PublicKey};

/// An upper bound on the length of a usable address: a DNS name has at most 253 characters, plus the port.
#[cfg(feature = "_tls")]
const MAX_ADDRESS_LEN: usize = 260;

/// A placeholder for builds without TLS, which have no keys.
#[cfg(not(feature = "_tls"))]
type KeyMap = std::convert::Infallible;

/// The ids, addresses and public keys of a system's members during one period, such as an epoch's validators.
/// A committee is immutable and cheap to clone.
///
/// Pass the first committee to a [member](crate::SystemBuilder::committee) or a
/// [client](crate::ConfigurationBuilder::committee), and later ones to
/// [`System::set_committee`](crate::System::set_committee) or [`ConfigurationExt::switch_committee`]. To have
/// gorums agree on the members for you, use [`membership`](crate::membership) instead.
///
/// If members register their own addresses and keys, make sure that no single member can block a new epoch:
///
/// - Use `Committee::new_lenient`. Otherwise, a duplicate or malformed address is an error.
/// - Have each member prove that it holds its key, for example by signing its id and the epoch. Otherwise, it
///   could register another member's key, and a committee in which two members share a key is always an
///   error.
#[derive(Clone, PartialEq, Eq)]
pub struct Committee {
    ids: Arc<[NodeId]>,
    addresses: Arc<HashMap<NodeId, String>>,
    /// Whether malformed and duplicate addresses are accepted.
    is_lenient: bool,
    keys: Option<Arc<KeyMap>>,
}

impl Committee {
    /// Creates a committee from each member's id, address and public key. A member keeps its id from one
    /// committee to the next.
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] if there are no members, if an id is 0, or if two members have the same id, address
    /// or key.
    #[cfg(feature = "_tls")]
    pub fn new<I: AsNodeId, A: ToString>(
        members: impl IntoIterator<Item = (I, A, PublicKey)>,
    ) -> Result<Self, ConfigError> {
        Self::with_keys(members, false)
    }

    /// Like [`new`](Self::new), but accepts any address. Use it when members register their own addresses, so
    /// that no member can block an epoch.
    ///
    /// A member is considered down if its address is malformed or the server there presents a different key.
    /// It stays in the configuration, so quorum sizes do not change, and it can still call the others.
    /// Addresses are truncated to 260 characters, and control characters are replaced.
    ///
    /// [`Configuration::union`] and [`Configuration::extend`] still reject two nodes with the same address.
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] if there are no members, if an id is 0, or if two members have the same id or key.
    #[cfg(feature = "_tls")]
    pub fn new_lenient<I: AsNodeId, A: ToString>(
        members: impl IntoIterator<Item = (I, A, PublicKey)>,
    ) -> Result<Self, ConfigError> {
        // Sanitize the addresses, because they appear in errors, logs and metrics.
        let printable =
            |address: A| format!("{:.MAX_ADDRESS_LEN$}", address.to_string().replace(char::is_control, "?"));
        Self::with_keys(members.into_iter().map(|(id, address, key)| (id, printable(address), key)), true)
    }

    #[cfg(feature = "_tls")]
    fn with_keys<I: AsNodeId, A: ToString>(
        members: impl IntoIterator<Item = (I, A, PublicKey)>,
        is_lenient: bool,
    ) -> Result<Self, ConfigError> {
        let (addresses, keys): (Vec<_>, Vec<_>) =
            members.into_iter().map(|(id, address, key)| ((id.number(), address), (id, key))).unzip();

        let committee = Self::with_addresses(addresses, is_lenient)?;
        let keys = KeyMap::new(keys).map_err(ConfigError::bad_committee)?;
        Ok(Self { keys: Some(Arc::new(keys)), ..committee })
    }

    /// Creates a committee from ids and addresses, for members that use CA-issued certificates or a trusted
    /// network.
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] if there are no members, if an id is 0, or if two members have the same id or
    /// address.
    pub fn without_keys<I: AsNodeId, A: ToString>(
        members: impl IntoIterator<Item = (I, A)>,
    ) -> Result<Self, ConfigError> {
        Self::with_addresses(members, false)
    }

    /// Creates a committee without keys. Validates the ids and, unless `is_lenient` is set, checks that the
    /// addresses are distinct.
    fn with_addresses<I: AsNodeId, A: ToString>(
        members: impl IntoIterator<Item = (I, A)>,
        is_lenient: bool,
    ) -> Result<Self, ConfigError> {
        let mut ids = Vec::new();
        let mut addresses = HashMap::new();
        for (id, address) in members {
            let address = address.to_string();
            let Some(id) = NodeId::new(id.number()) else { return Err(ConfigError::ZeroId { address }) };
            if let Some(first) = addresses.insert(id, address.clone()) {
                return Err(ConfigError::DuplicateId { id, first, second: address });
            }
            ids.push(id);
        }

        if ids.is_empty() {
            return Err(ConfigError::bad_committee("it needs at least one member"));
        }
        if !is_lenient {
            check_distinct(ids.iter().map(|id| (*id, addresses[id].as_str())))?;
        }

        Ok(Self { ids: ids.into(), addresses: Arc::new(addresses), is_lenient, keys: None })
    }

    /// Returns the members' ids, in the order they were given.
    pub fn node_ids(&self) -> impl ExactSizeIterator<Item = NodeId> + '_ {
        self.ids.iter().copied()
    }

    /// Returns whether this node is a member.
    pub fn contains(&self, id: impl AsNodeId) -> bool {
        self.address(id).is_some()
    }

    /// Returns a member's address.
    pub fn address(&self, id: impl AsNodeId) -> Option<&str> {
        self.addresses.get(&NodeId::new(id.number())?).map(String::as_str)
    }

    /// Returns a member's public key.
    #[cfg(feature = "_tls")]
    pub fn key(&self, id: impl AsNodeId) -> Option<&PublicKey> {
        self.keys.as_ref()?.key(NodeId::new(id.number())?)
    }

    /// Returns the id of the member with the given key.
    #[cfg(feature = "_tls")]
    pub fn node_id(&self, key: &PublicKey) -> Option<NodeId> {
        self.keys.as_ref()?.node_id(key)
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = NodeSpec> {
        self.ids.iter().map(|id| NodeSpec {
            is_lenient: self.is_lenient,
            ..NodeSpec::new(id.get(), self.addresses[id].clone()).named(IdSource::Given)
        })
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// Checks that the committee has keys if and only if this process pins keys.
    pub(crate) fn check_pins(&self, pins: Option<&Pins>) -> Result<(), ConfigError> {
        match (self.has_keys(), pins) {
            (true, None) => Err(ConfigError::bad_committee(
                "it lists public keys, but this process does not pin keys; set the member's \
                 `key`, or use `Committee::without_keys`",
            )),
            (false, Some(_)) => Err(ConfigError::bad_committee(
                "it has no keys, but this process authenticates members by their public keys; use \
                 `Committee::new`",
            )),
            (true, Some(_)) | (false, None) => Ok(()),
        }
    }

    /// Replaces the pinned keys with the members' keys.
    #[cfg_attr(not(feature = "_tls"), allow(unused_variables, clippy::unused_self))]
    pub(crate) fn pin(&self, pins: Option<&Pins>) {
        #[cfg(feature = "_tls")]
        if let Some((pins, keys)) = pins.zip(self.keys.as_ref()) {
            pins.set(keys);
        }
    }

    /// Revokes access for the `previous` nodes that are no longer members, and pins the members' keys.
    pub(crate) fn enforce(
        &self,
        previous: impl Iterator<Item = NodeId>,
        access: &Access,
        pins: Option<&Pins>,
    ) {
        let refusal = |id: NodeId| {
            #[cfg(feature = "_tls")]
            if let Some(key) = pins.and_then(|pins| pins.key(id)) {
                return format!("node {id} has left the committee, and its key {key} is no longer pinned");
            }
            format!("node {id} has left the committee")
        };

        let left = previous.filter(|id| !self.contains(id)).map(|id| (id, refusal(id)));
        access.change_committee(left.collect(), &self.ids);
        self.pin(pins);
    }
}

impl_debug! { Committee, |committee| members = committee.specs().collect::<Vec<_>>() }

impl ConfigurationExt {
    /// Switches a client to another committee, and returns a configuration of its members.
    ///
    /// Members whose address and key are unchanged keep their connections, and call order is preserved. All
    /// nodes outside the committee are disconnected. They remain in older configurations, but calls to them
    /// fail.
    ///
    /// ```
    /// # fn run(first: gorums::Committee, next: gorums::Committee) -> Result<(), gorums::ConfigError> {
    /// // This client presents no key, so servers with pinned keys need `allow_anonymous_clients()`.
    /// let validators = gorums::Configuration::builder().committee(&first).connect_lazy()?;
    /// let validators = validators.switch_committee(&next)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] if an address is invalid, if the committee has keys but the configuration does not
    /// (or vice versa), or if the configuration belongs to a [`System`](crate::System). On error, nothing
    /// changes.
    pub fn switch_committee(&self, committee: &Committee) -> Result<Configuration, ConfigError> {
        let old = self.to_configuration();
        let options = old.pool().options();
        let directory =
            old.members().directory().filter(|_| !options.access.has_server()).ok_or_else(|| {
                ConfigError::bad_committee(
                    "this configuration belongs to a server; call `set_committee` on its system",
                )
            })?;

        let new = old.for_committee(committee)?;
        committee.enforce(directory.nodes().iter().map(Node::id), &options.access, options.security.pins());
        new.iter().for_each(Node::redial_if_unreachable);
        Ok(new)
    }
}

impl Configuration {
    /// Returns a configuration of the committee's members that shares this configuration's connections. No
    /// node is dialled or disconnected.
    pub(crate) fn for_committee(&self, committee: &Committee) -> Result<Self, ConfigError> {
        tokio::runtime::Handle::try_current().map_err(|_| ConfigError::NoRuntime)?;
        committee.check_pins(self.pool().options().security.pins())?;
        self.with_added(&[], committee.specs().collect())
    }
}

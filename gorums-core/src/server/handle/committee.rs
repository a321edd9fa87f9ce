//! Changes a running server's peers: replaces the committee, and bans or disconnects peers.

use std::time::Duration;

use crate::configuration::{Committee, Configuration};
use crate::error::ConfigError;
use crate::id::NodeId;
use crate::peer::access::PeerId;
use crate::server::handle::ServerHandle;
use crate::server::peers::registry::member;
use crate::server::serving::Shared;

impl ServerHandle {
    /// Replaces the members, including their addresses and keys. [`members`](Self::members),
    /// [`peers`](Self::peers), [`MembersOnly`](crate::MembersOnly) and
    /// [`System::configuration`](crate::System::configuration) reflect the change immediately.
    ///
    /// - Members whose address and key are unchanged keep their connections and call ordering.
    /// - Removed members are [disconnected](Self::disconnect), and rejected until a later committee includes
    ///   them again.
    /// - New members are admitted. A [`System`](crate::System) also connects to them. You may start a new
    ///   member earlier: it keeps dialling until the others admit it.
    /// - A member with a new address is dialled there. A call to the new address may overtake an earlier call
    ///   to the old one.
    /// - A member with a new key is disconnected, and must present the new key.
    ///
    /// The committee may exclude this server. The change is local, so call this on each member.
    ///
    /// A server remembers former members only until it restarts. After that, a former member is like any
    /// other client: with pinned keys, it is rejected by default, but a CA-signed certificate is still
    /// accepted.
    ///
    /// # Errors
    ///
    /// A [`ConfigError`] if an id or address is invalid, the committee has keys and the server does not (or
    /// vice versa), the committee changes this server's id or key, or the server is not a member of a system.
    /// On error, nothing changes.
    pub fn set_committee(&self, committee: &Committee) -> Result<(), ConfigError> {
        let Shared { registry, security, pool, changing_committee, .. } = &*self.shared;
        let _changing = changing_committee.lock();
        self.shared.check_committee(committee)?;

        let members = registry.configuration().map(|old| old.for_committee(committee)).transpose()?;
        let previous = registry.replace_members(None, committee.node_ids().collect()).unwrap_or_default();
        committee.enforce(previous.keys(), &pool.options().access, security.pins());

        if let Some(members) = members {
            committee.pin(members.pool().options().security.pins());
            for node in members.iter().filter(|node| !node.is_connected()) {
                node.redial_if_unreachable();
                node.channel().request_connection();
            }
            registry.set_configuration(members);
        }
        Ok(())
    }

    /// Returns the configuration of this server's [`System`](crate::System), which contains every member of
    /// the current [committee](Self::set_committee), connected or not. Empty if the system was dropped or
    /// never existed.
    pub fn members(&self) -> Configuration {
        let empty = || Configuration::from_nodes(self.shared.pool.clone(), Vec::new());
        self.shared.registry.configuration().unwrap_or_else(empty)
    }

    /// Closes all of a peer's streams, including those that this server's [`System`](crate::System) has
    /// opened to it. The peer may reconnect.
    ///
    /// Its queued requests are dropped, and its running handlers see
    /// [`cancelled`](crate::ServerContext::cancelled). Calls in flight end as if the connection had broken.
    ///
    /// To specify a client, pass its [`sender`](crate::ServerContext::sender), its IP address, or its id in
    /// [`clients`](Self::clients). A client gets a new id whenever it reconnects, so the id stands for its
    /// `sender`, which [other clients may share](PeerId::Client). The id is valid while the client is
    /// connected or banned, or one of its handlers is running.
    pub fn disconnect(&self, peer: impl Into<PeerId>) {
        let (peer, _) = self.resolve(peer.into());
        self.shared.pool.options().access.disconnect(peer);
    }

    /// [Disconnects](Self::disconnect) a peer, and neither admits nor dials it for `duration`. This replaces
    /// an earlier ban.
    ///
    /// Calls in both directions fail with [`Unavailable`](crate::NodeErrorKind::Unavailable), and the error
    /// says how long the ban lasts. A banned member stays in the configuration, so quorums keep their size.
    ///
    /// # Revoking a node
    ///
    /// If your CA publishes no revocation list, ban the node's id permanently. This requires mutual TLS, so
    /// that the node cannot use another id. If its certificate names several nodes, ban all of them.
    ///
    /// 1. Add the id to a list of revoked nodes that each server reads at startup. Bans are not persisted, so
    ///    apply that list before serving, as shown below. For a mounted server, apply it before the host
    ///    server starts. A ban does not protect the host server's other services.
    /// 2. Ban the id for [`Duration::MAX`] on every running server. The node now counts as down, so the other
    ///    members must form a quorum without it.
    /// 3. Remove the node with a [membership change](crate::membership), a [new
    ///    committee](Self::set_committee), or by editing your static list of nodes.
    /// 4. Drop the node from every other [`Configuration`], including your clients'. **A ban covers only the
    ///    server, its system's configuration, and those derived from it.** Any other configuration still
    ///    sends requests to the node and counts its votes.
    /// 5. Give the replacement a new id. A new certificate for the old id would be banned too, and lifting
    ///    the ban would readmit the old certificate.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use gorums::{BoundSystem, NodeId, System};
    ///
    /// fn serve(bound: BoundSystem, revoked: &[NodeId]) -> System {
    ///     for &id in revoked {
    ///         bound.server().ban(id, Duration::MAX);
    ///     }
    ///     bound.serve()
    /// }
    /// ```
    pub fn ban(&self, peer: impl Into<PeerId>, duration: Duration) {
        let (peer, client) = self.resolve(peer.into());
        self.shared.pool.options().access.ban(peer, client, duration);
    }

    /// Lifts a peer's [ban](Self::ban) early.
    pub fn unban(&self, peer: impl Into<PeerId>) {
        let peer = peer.into();
        self.ban(peer, Duration::ZERO);
        if let PeerId::Node(id) = peer {
            self.shared.registry.redial(id);
        }
    }

    /// Returns the key of a peer's account, and the client id by which `peer` names it, if any.
    fn resolve(&self, peer: PeerId) -> (PeerId, Option<NodeId>) {
        if let PeerId::Node(id) = peer
            && self.shared.registry.has_assigned(id)
        {
            match self.shared.pool.options().access.peer_of_client(id) {
                Some(sender) => return (sender, Some(id)),
                None => self.shared.refusals.warn_about_departed_client(id),
            }
        }
        (peer.canonical(), None)
    }
}

impl Shared {
    /// Checks that `committee` is valid for this server.
    pub(crate) fn check_committee(&self, committee: &Committee) -> Result<(), ConfigError> {
        let bad = |reason: &str| Err(ConfigError::bad_committee(reason));
        if self.registry.own_id().is_none() {
            return bad("this server has no members; make it a `System`, or give it a `membership`");
        }

        if let Some(id) = committee.node_ids().find(|id| member(id.get()).is_none()) {
            return bad(&format!("it contains id {id}, but member ids range from 1 to 1048575"));
        }

        committee.check_pins(self.security.pins())?;
        #[cfg(feature = "_tls")]
        if let Some((own, key)) = self.registry.own_id().zip(self.security.pinned_key()) {
            let conflict = match (committee.key(own), committee.node_id(key)) {
                (Some(other), _) if other != key => format!("it expects the key {other} for node {own}"),
                (_, Some(other)) if other != own => format!("it assigns this server's key to node {other}"),
                _ => return Ok(()),
            };
            return bad(&format!(
                "{conflict}, but this server is node {own} with the key {key}; changing the id or key \
                 requires a restart"
            ));
        }
        Ok(())
    }
}

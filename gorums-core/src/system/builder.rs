//! Builds one member of a system.

use std::io;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use sync_wrapper::SyncWrapper;

use crate::configuration::{Committee, Configuration, ConfigurationBuilder, NodeSpec};
use crate::error::{ServerError, SystemError};
use crate::id::AsNodeId;
use crate::link::dial::claims::{ClusterSource, IdSource};
use crate::server::peers::registry::member;
use crate::server::session::drain::Drain;
use crate::server::{BoundServer, Incoming, Listener, Server, ServerBuilder, TcpIncoming};
use crate::system::bound::{BoundSystem, SystemParts};
use crate::system::current::Current;
use crate::system::loopback;
#[cfg(feature = "testing")]
use crate::transport::Connector;
#[cfg(feature = "_tls")]
use crate::transport::tls::{ClientTls, PinnedKeys, PrivateKey, ServerTls};
#[cfg(feature = "_tls")]
use crate::transport::{ClientSecurity, ServerSecurity};

/// A builder for one member of a [`System`](crate::System). It specifies the member list, the local member,
/// and the server and configuration options.
///
/// ```no_run
/// # use std::time::Duration;
/// # use gorums::{Configuration, Server, System, SystemError};
/// # async fn run() -> Result<(), SystemError> {
/// let bound = System::builder()
///     .nodes(["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"])
///     .own(2)
///     .listen("0.0.0.0:8080")
///     .configuration(Configuration::builder().timeout(Duration::from_secs(1)))
///     .bind()
///     .await?;
/// # Ok(()) }
/// ```
#[must_use]
pub struct SystemBuilder {
    pub(crate) own: Option<u32>,
    pub(crate) members: Vec<NodeSpec>,
    pub(crate) committee: Option<Committee>,
    #[cfg(feature = "_tls")]
    pub(crate) key: Option<PrivateKey>,
    pub(crate) listen: Option<String>,
    pub(crate) server: ServerBuilder,
    pub(crate) configuration: ConfigurationBuilder,
}

impl SystemBuilder {
    pub(crate) fn new() -> Self {
        Self {
            own: None,
            members: Vec::new(),
            committee: None,
            #[cfg(feature = "_tls")]
            key: None,
            listen: None,
            server: Server::builder(),
            configuration: Configuration::builder(),
        }
    }

    /// Sets the local member's id.
    pub fn own(mut self, id: impl AsNodeId) -> Self {
        self.own = Some(id.number());
        self
    }

    /// Adds members by `host:port` or `unix:path` address. They get consecutive ids, starting after the
    /// highest existing id, or at 1.
    ///
    /// Gorums for Go numbers a list in sorted order instead. If some members run Go, use
    /// [`node_map`](Self::node_map).
    pub fn nodes<A: ToString>(mut self, addresses: impl IntoIterator<Item = A>) -> Self {
        NodeSpec::append(&mut self.members, addresses);
        self
    }

    /// Adds a member with the given id (1 to 2^20 - 1) and address.
    #[expect(clippy::needless_pass_by_value, reason = "strings and socket addresses are given as they are")]
    pub fn node(mut self, id: impl AsNodeId, address: impl ToString) -> Self {
        self.members.push(NodeSpec::new(id.number(), address.to_string()));
        self
    }

    /// Adds members from `(id, address)` pairs.
    pub fn node_map<I: AsNodeId, A: ToString>(self, nodes: impl IntoIterator<Item = (I, A)>) -> Self {
        nodes.into_iter().fold(self, |builder, (id, address)| builder.node(id, address))
    }

    /// Takes the members from a committee, replacing any added earlier. If it has keys, also set this
    /// member's `key`.
    pub fn committee(mut self, committee: &Committee) -> Self {
        self.members = committee.specs().collect();
        self.committee = Some(committee.clone());
        self
    }

    /// Sets this member's private key and enables mutual TLS with the [committee](Self::committee)'s keys.
    /// The key identifies the member, so [`own`](Self::own) is not needed.
    #[cfg(feature = "_tls")]
    pub fn key(mut self, key: PrivateKey) -> Self {
        self.key = Some(key);
        self
    }

    /// Listens on this address instead of the one to which the other members connect.
    #[expect(clippy::needless_pass_by_value, reason = "strings and socket addresses are given as they are")]
    pub fn listen(mut self, address: impl ToString) -> Self {
        self.listen = Some(address.to_string());
        self
    }

    /// Sets the server options. Services that do not need the system can be added here.
    pub fn server(mut self, server: ServerBuilder) -> Self {
        self.server = server;
        self
    }

    /// Sets the configuration options, such as the default deadline, the queue limit and the connector. Do
    /// not add nodes or callback services: the system adds both. Its
    /// [`call_options`](ConfigurationBuilder::call_options) also apply to the [peers](crate::System::peers).
    ///
    /// With TLS, the certificate of every node that this configuration dials must name that node, unless the
    /// server sets `trust_claimed_ids` or accepts plaintext.
    pub fn configuration(mut self, configuration: ConfigurationBuilder) -> Self {
        self.configuration = configuration;
        self
    }

    /// Connects over a test network.
    #[cfg(feature = "testing")]
    pub(crate) fn on_network(mut self, network: impl Connector, seed: u64) -> Self {
        self.configuration = self.configuration.on_network(network, seed);
        self
    }

    /// Binds to the address in the member list, or the one passed to [`listen`](Self::listen), without
    /// serving yet. The address may be a Unix socket, as for [`ServerBuilder::bind_address`].
    ///
    /// Some systems, such as Debian, resolve their own host name to a loopback address, which other machines
    /// cannot reach. gorums logs a warning, once per process; use `listen` to fix this.
    ///
    /// # Errors
    ///
    /// Fails if the members or options are invalid, or if the address cannot be bound.
    pub async fn bind(self) -> Result<BoundSystem, SystemError> {
        let own = self.own_member()?;
        let address = self.listen.as_ref().unwrap_or(&own.address).clone();
        let listener = Listener::bind(&address).await?;
        if let (None, Some(local_addr)) = (&self.listen, listener.local_addr) {
            loopback::warn_if_unintended(&address, local_addr);
        }
        self.listen_on(listener)
    }

    /// Accepts connections from an existing Tokio or standard library `TcpListener`. Use this to pick a free
    /// port first, or to serve on an inherited listener. See [`ServerBuilder::with_listener`] for the listen
    /// backlog.
    ///
    /// # Errors
    ///
    /// Fails if the members or options are invalid, or if [`ServerBuilder::with_listener`] fails.
    pub fn with_listener(
        self,
        listener: impl TryInto<TcpIncoming, Error = io::Error>,
    ) -> Result<BoundSystem, SystemError> {
        self.listen_on(TcpIncoming::of(listener)?.into())
    }

    pub(super) fn listen_on(self, listener: Listener) -> Result<BoundSystem, SystemError> {
        #[cfg(feature = "_tls")]
        self.check_proof_of_ids()?;
        let is_mounted = false;
        let mut bound = self.assemble(listener.connections, is_mounted)?;
        bound.parts.local_addr = listener.local_addr;
        Ok(bound)
    }

    /// Accepts connections from a stream, such as a custom transport or a simulated network. See [`Incoming`]
    /// for an example.
    ///
    /// # Errors
    ///
    /// Fails if the members or options are invalid.
    pub fn with_incoming<S, I>(self, incoming: S) -> Result<BoundSystem, SystemError>
    where
        S: Stream<Item = io::Result<I>> + Send + 'static,
        I: Into<Incoming>,
    {
        let is_mounted = false;
        self.assemble(incoming.map(|io| io.map(Into::into)).boxed(), is_mounted)
    }

    /// Mounts this member in a host HTTP server, like [`ServerBuilder::mount`]. Add the returned
    /// `MountedServer` to the host server. Calls wait until the `BoundSystem` starts
    /// [serving](BoundSystem::serve), and the [`System`](crate::System) controls shutdown.
    ///
    /// # Errors
    ///
    /// Fails if the members or options are invalid, or if [`ServerBuilder::mount`] fails.
    #[cfg(feature = "_mount")]
    pub fn mount(self) -> Result<(BoundSystem, crate::MountedServer), SystemError> {
        self.server.check_mount()?;
        let is_mounted = true;
        let mut bound = self.assemble(futures_util::stream::pending().boxed(), is_mounted)?;
        let mounted = crate::MountedServer::new(bound.bound.get_mut(), None);
        Ok((bound, mounted))
    }

    fn own_id(&self) -> Result<u32, SystemError> {
        #[cfg(feature = "_tls")]
        if let (None, Some(key)) = (self.own, self.key.as_ref().map(PrivateKey::public_key)) {
            let id = self.committee.as_ref().and_then(|committee| committee.node_id(&key));
            let reason =
                format!("no member has this process's key {key}; start with a `committee` that includes it");
            return Ok(id.ok_or(crate::ConfigError::bad_committee(reason))?.get());
        }

        self.own.ok_or(SystemError::NoOwnId)
    }

    /// Sets up TLS for both directions, if this member has a key.
    #[cfg(feature = "_tls")]
    fn with_pinned_tls(self) -> Result<Self, crate::ConfigError> {
        let Some(key) = &self.key else { return Ok(self) };
        if self.committee.is_none()
            || !self.server.security.is_plain()
            || !self.configuration.options.security.is_plain()
        {
            return Err(crate::ConfigError::bad_committee(
                "a member with a `key` needs a `committee`, and must not also set `tls` on its server or \
                 configuration",
            ));
        }

        let keys = PinnedKeys::default();
        let server = self.server.tls(ServerTls::pinned(key, &keys));
        let configuration = self.configuration.tls(ClientTls::pinned(key, &keys));
        Ok(Self { server, configuration, ..self })
    }

    /// Fails if the members cannot prove their ids to one another. This does not apply to a custom transport,
    /// which may [vouch](Incoming::verified_as) for its peers.
    #[cfg(feature = "_tls")]
    fn check_proof_of_ids(&self) -> Result<(), SystemError> {
        let id = self.own_member()?.id;
        let ServerSecurity::Tls(server) = &self.server.security else { return Ok(()) };
        if self.server.options.trusts_claimed_ids || self.members.len() == 1 {
            return Ok(());
        }

        if server.lacks_client_ca() {
            return Err(SystemError::NoClientCa);
        }
        // The other members presumably dial with the same settings as this one.
        match &self.configuration.options.security {
            ClientSecurity::Tls(client) if client.finds_no_id_in(server) => {
                Err(SystemError::NoIdInCertificate { id })
            }
            _ => Ok(()),
        }
    }

    /// Returns the local member's entry in the member list.
    fn own_member(&self) -> Result<&NodeSpec, SystemError> {
        let id = self.own_id()?;
        let ids = || self.members.iter().map(|member| member.id).collect();
        let found = self.members.iter().find(|member| member.id == id);
        found.ok_or_else(|| SystemError::NotAMember { id, members: ids() })
    }

    fn assemble(
        self,
        incoming: BoxStream<'static, io::Result<Incoming>>,
        #[cfg_attr(not(feature = "_tls"), expect(unused_variables))] is_mounted: bool,
    ) -> Result<BoundSystem, SystemError> {
        let (own, address) = self.own_member().map(|own| (own.id, own.address.clone()))?;
        let builder = self;
        #[cfg(feature = "_tls")]
        let builder = builder.with_pinned_tls()?;
        let Self { members, committee, server, mut configuration, .. } = builder;
        if !configuration.nodes.is_empty() {
            return Err(SystemError::NodesTwice);
        }

        // A member demands proof from the servers that it dials if it demands proof from its own clients.
        #[cfg(feature = "_tls")]
        if let ClientSecurity::Tls(tls) = &mut configuration.options.security
            && (is_mounted || !server.security.is_plain())
            && !server.options.trusts_claimed_ids
        {
            tls.dial_as_member();
        }

        let id = member(own).ok_or(ServerError::BadId { id: own })?;
        let (acceptor, methods) = server.membership(id, members.iter().map(|member| member.id))?.into_bound();
        let shared = &acceptor.server;
        if let Some(committee) = committee {
            shared.check_committee(&committee)?;
            committee.check_pins(configuration.options.security.pins())?;
            committee.pin(shared.security.pins());
            committee.pin(configuration.options.security.pins());
        }

        let listed = members.iter().filter(|member| member.naming == Some(IdSource::Position));
        shared.numbering.record_list(listed.map(|member| member.address.as_str()));

        configuration.options.access = shared.pool.options().access.clone();
        let drain = Drain::new();
        for member in members {
            configuration = if member.id == id.get() {
                configuration.member(id, address.clone(), &shared.services, &shared.registry, &drain)
            } else {
                configuration.add(member.named(IdSource::Given))
            };
        }

        let configuration = Current::new(configuration.connect_lazy()?, id);
        let is_stated = shared.cluster_id.borrow().is_some();
        let source = if is_stated { ClusterSource::User } else { ClusterSource::View };
        shared.registry.manage(&configuration.newest, source);

        let bound = BoundServer::new(acceptor, incoming);
        let server = bound.handle();
        let parts = SystemParts {
            id,
            address,
            local_addr: None,
            configuration,
            server,
            drain,
            on_stop: SyncWrapper::default(),
        };
        Ok(BoundSystem { parts, bound: SyncWrapper::new(bound), methods })
    }
}

impl_debug! { SystemBuilder, |builder| own = builder.own, members = builder.members, listen = builder.listen }

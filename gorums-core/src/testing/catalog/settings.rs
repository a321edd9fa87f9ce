//! The settings of the three builders. Every pattern in this file names all fields, so that adding a field
//! causes a compile error. To fix it, append a variant to the builder's enum, and report it from `of`.

use crate::configuration::ConfigurationBuilder;
use crate::link::dial::DialSettings;
use crate::link::pool::PoolOptions;
use crate::peer::access::{Limits, PeerLimits};
use crate::server::ServerBuilder;
use crate::server::handler::Methods;
use crate::server::serving::ServerOptions;
use crate::system::SystemBuilder;
use crate::transport::TransportOptions;

/// Declares an enum, along with an `ALL` constant that lists its variants.
macro_rules! listed {
    ($(#[$attribute:meta])* $name:ident: $($variant:ident),+) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name {
            $($variant),+
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),+];
        }
    };
}

listed! {
    /// One variant per [`ConfigurationBuilder`] setting.
    ConfigurationSetting: Nodes, LocalNode, Committee, ClusterId, Callbacks, Timeout, QueueLimit, ShortPauses,
    AdmissionControl, Backoff, ConnectTimeout, DrainTimeout, Keepalive, MaxMessageSize, Connector, Tls, Metadata,
    JitterSeed, CallOptions, Propagator, Metrics
}

listed! {
    /// One variant per [`ServerBuilder`] setting, including its [`PeerLimits`].
    ServerSetting: Services, Interceptor, MaxConcurrentHandlers, DropAbandonedHandlers, Keepalive, MaxMessageSize,
    MaxMetadataSize, MaxConcurrentRequests, LeanFrames, HandshakeTimeout, IdleTimeout, DrainTimeout, MaxStreams,
    MaxConnections, TrustClaimedIds, AllowAnonymousClients, RequestsPerSecond, BytesPerSecond, PeerConnections,
    MaxPeerMemory, Membership, NodeId, ClusterId, Tls, OnConnect, Metrics, GrpcServices, PlainGrpc,
    PlainGrpcLikeTonic, LatencyTarget
}

listed! {
    /// One variant per [`SystemBuilder`] setting.
    SystemSetting: Own, Members, Committee, Key, Listen, Server, Configuration
}

impl ConfigurationSetting {
    /// Returns the settings that differ from their defaults.
    pub fn of(builder: &ConfigurationBuilder) -> Vec<Self> {
        let ConfigurationBuilder { nodes, options, committee, cluster, settings } = builder;
        let DialSettings { connector, callbacks } = settings;
        let PoolOptions {
            timeout,
            queue_limit,
            short_pauses,
            admission_control,
            backoff,
            connect_timeout,
            drain_timeout,
            transport,
            security,
            // Ignored, because a system copies this field from its server.
            access: _,
            headers,
            jitter_seed,
            call_options,
            propagator,
            #[cfg(feature = "metrics-0-25")]
            metrics,
        } = options;

        let default = PoolOptions::default();
        chosen(&[
            (Self::Nodes, !nodes.is_empty()),
            (Self::LocalNode, nodes.iter().any(|node| node.handles.is_some())),
            (Self::Committee, committee.is_some()),
            (Self::ClusterId, cluster.is_some()),
            (Self::Callbacks, callbacks.is_some()),
            (Self::Timeout, *timeout != default.timeout),
            (Self::QueueLimit, *queue_limit != default.queue_limit),
            (Self::ShortPauses, *short_pauses != default.short_pauses),
            (Self::AdmissionControl, *admission_control != default.admission_control),
            (Self::Backoff, backoff.is_some()),
            (Self::ConnectTimeout, *connect_timeout != default.connect_timeout),
            (Self::DrainTimeout, *drain_timeout != default.drain_timeout),
            (Self::Keepalive, keepalive(transport) != keepalive(&default.transport)),
            (Self::MaxMessageSize, transport.max_message_size != default.transport.max_message_size),
            (Self::Connector, connector.is_some()),
            (Self::Tls, !security.is_plain()),
            (Self::Metadata, !headers.borrow().is_empty()),
            (Self::JitterSeed, jitter_seed.is_some()),
            (Self::CallOptions, call_options.is_some()),
            (Self::Propagator, propagator.is_some()),
            #[cfg(feature = "metrics-0-25")]
            (Self::Metrics, metrics.is_some()),
        ])
    }
}

impl ServerSetting {
    /// Returns the settings that differ from their defaults.
    pub fn of(builder: &ServerBuilder) -> Vec<Self> {
        let ServerBuilder {
            methods,
            transport,
            options,
            limits: Limits { per_peer: PeerLimits { requests, bytes, connections }, memory },
            membership,
            node_id,
            cluster_id,
            security,
            hooks,
            #[cfg(feature = "metrics-0-25")]
            metrics,
            #[cfg(feature = "grpc")]
            grpc,
        } = builder;

        let own = chosen(&[
            (Self::RequestsPerSecond, requests.is_some()),
            (Self::BytesPerSecond, bytes.is_some()),
            (Self::PeerConnections, connections.is_some()),
            (Self::MaxPeerMemory, memory.is_some()),
            (Self::Membership, membership.own.is_some()),
            (Self::NodeId, node_id.is_some()),
            (Self::ClusterId, cluster_id.borrow().is_some()),
            (Self::Tls, !security.is_plain()),
            (Self::OnConnect, !hooks.is_empty()),
            #[cfg(feature = "metrics-0-25")]
            (Self::Metrics, metrics.is_some()),
            #[cfg(feature = "grpc")]
            (Self::GrpcServices, !grpc.is_empty()),
            #[cfg(feature = "grpc")]
            (Self::PlainGrpc, grpc.plain.is_some()),
        ]);

        [own, Self::of_methods(methods), Self::of_transport(transport), Self::of_options(options)].concat()
    }

    fn of_methods(methods: &Methods) -> Vec<Self> {
        // The ignored fields are not settings; services and the server fill them in.
        let Methods {
            table,
            places: _,
            interceptors,
            hosted_interceptors: _,
            limits,
            latency_targets,
            drops_abandoned_handlers,
            drops_abandoned_grpc_handlers: _,
            on_offer: _,
        } = methods;

        chosen(&[
            (Self::Services, !table.is_empty()),
            (Self::Interceptor, !interceptors.is_empty()),
            (Self::MaxConcurrentHandlers, !limits.is_empty()),
            (Self::LatencyTarget, !latency_targets.is_empty()),
            (Self::DropAbandonedHandlers, *drops_abandoned_handlers),
        ])
    }

    fn of_transport(transport: &TransportOptions) -> Vec<Self> {
        let TransportOptions {
            keepalive_interval,
            keepalive_timeout,
            max_message_size,
            max_metadata_size,
            max_concurrent_requests,
            lean_frames,
        } = *transport;

        let default = ServerBuilder::new().transport;
        chosen(&[
            (Self::Keepalive, [keepalive_interval, keepalive_timeout] != keepalive(&default)),
            (Self::MaxMessageSize, max_message_size != default.max_message_size),
            (Self::MaxMetadataSize, max_metadata_size != default.max_metadata_size),
            (Self::MaxConcurrentRequests, max_concurrent_requests != default.max_concurrent_requests),
            (Self::LeanFrames, lean_frames != default.lean_frames),
        ])
    }

    fn of_options(options: &ServerOptions) -> Vec<Self> {
        let ServerOptions {
            handshake_timeout,
            idle_timeout,
            drain_timeout,
            max_streams,
            max_connections,
            trusts_claimed_ids,
            #[cfg(feature = "_tls")]
            allows_anonymous_clients,
            is_like_tonic,
            // This field is derived from the other settings.
            tonic: _,
        } = *options;

        let default = ServerBuilder::new().options;
        chosen(&[
            (Self::HandshakeTimeout, handshake_timeout != default.handshake_timeout),
            (Self::IdleTimeout, idle_timeout != default.idle_timeout),
            (Self::DrainTimeout, drain_timeout != default.drain_timeout),
            (Self::MaxStreams, max_streams.is_some()),
            (Self::MaxConnections, max_connections != default.max_connections),
            (Self::PlainGrpcLikeTonic, is_like_tonic),
            (Self::TrustClaimedIds, trusts_claimed_ids),
            #[cfg(feature = "_tls")]
            (Self::AllowAnonymousClients, allows_anonymous_clients),
        ])
    }
}

impl SystemSetting {
    /// Returns the settings that differ from their defaults.
    pub fn of(builder: &SystemBuilder) -> Vec<Self> {
        let SystemBuilder {
            own,
            members,
            committee,
            #[cfg(feature = "_tls")]
            key,
            listen,
            server,
            configuration,
        } = builder;

        chosen(&[
            (Self::Own, own.is_some()),
            (Self::Members, !members.is_empty()),
            (Self::Committee, committee.is_some()),
            #[cfg(feature = "_tls")]
            (Self::Key, key.is_some()),
            (Self::Listen, listen.is_some()),
            (Self::Server, !ServerSetting::of(server).is_empty()),
            (Self::Configuration, !ConfigurationSetting::of(configuration).is_empty()),
        ])
    }
}

fn keepalive(transport: &TransportOptions) -> [std::time::Duration; 2] {
    [transport.keepalive_interval, transport.keepalive_timeout]
}

fn chosen<T: Copy>(settings: &[(T, bool)]) -> Vec<T> {
    settings.iter().filter_map(|&(setting, is_set)| is_set.then_some(setting)).collect()
}

//! Applies a plan's settings to the builders that `mixed` uses.

use std::sync::Arc;

use gorums::testing::catalog::{ConfigurationSetting, ServerSetting};
use gorums::testing::sim::{self, Host, Simulation};
use gorums::{
    CallOptions, Configuration, ConfigurationBuilder, Health, MetadataMap, Next, PeerLimits, Propagator,
    Reply, Server, ServerBuilder, ServerCall, Status,
};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::Span;

use crate::SECOND;
use crate::draw::{chance, millis, number};
use crate::messages::{LogMethods, Work};
use crate::plain::{FrontServer, FrontService};
use crate::plan::call::Outcome;
use crate::plan::limits::{Limits, Setting};
use crate::plan::{BUSY, Feature, Plan, Route};
use crate::record::Scenario;
use crate::service::{REFUSALS, number_of};

/// The metadata key that is set on each connection.
pub const TENANT: &str = "tenant";
/// The metadata key that the default call options add.
pub const DEFAULT_OPTION: &str = "by-default";
/// The metadata key that the propagator adds.
pub const TRACE: &str = "trace";
/// The number of streams per client: order keys 0 to 2, plus one for probes.
pub const STREAMS: u8 = 4;

/// Returns a configuration builder with the plan's settings and all nodes.
pub fn configuration(host: &Host, plan: &Plan) -> ConfigurationBuilder {
    options(host, plan).node_map(plan.addresses())
}

/// Returns a configuration builder with the plan's settings but no nodes.
pub fn options(host: &Host, plan: &Plan) -> ConfigurationBuilder {
    let limits = &plan.swarm.limits;
    let set = |builder: ConfigurationBuilder, setting: &ConfigurationSetting| match setting {
        ConfigurationSetting::ClusterId => builder.cluster_id(limits.cluster),
        ConfigurationSetting::Timeout => builder.timeout(limits.timeout),
        ConfigurationSetting::QueueLimit => builder.queue_limit(limits.queue),
        ConfigurationSetting::ShortPauses => builder.short_pauses(true),
        ConfigurationSetting::AdmissionControl => builder.admission_control(false),
        ConfigurationSetting::Backoff => builder.backoff(limits.backoff),
        ConfigurationSetting::ConnectTimeout => builder.connect_timeout(limits.connect_timeout),
        ConfigurationSetting::DrainTimeout => builder.drain_timeout(limits.drain_timeout),
        ConfigurationSetting::Keepalive => {
            builder.keepalive(limits.client_keepalive.0, limits.client_keepalive.1)
        }
        ConfigurationSetting::MaxMessageSize => builder.max_message_size(limits.client_message),
        ConfigurationSetting::Metadata => builder.metadata(marked(TENANT)),
        ConfigurationSetting::JitterSeed => builder.jitter_seed(number(0..=1_000) as u64),
        ConfigurationSetting::CallOptions => {
            builder.call_options(CallOptions::new().wait_for_ready(true).metadata(marked(DEFAULT_OPTION)))
        }
        ConfigurationSetting::Propagator => builder.propagator(Marker),
        ConfigurationSetting::Metrics => builder.metrics(host.name(), 5 * SECOND),
        other => panic!("{}", missing_value(*other)),
    };

    limits.of_clients.iter().fold(Configuration::builder().connector(host.clone()), set)
}

/// Returns a server builder with the plan's settings. The caller adds the main services.
pub fn server(host: &Host, scenario: &Arc<Scenario>) -> ServerBuilder {
    let plan = &scenario.plan;
    let limits = &plan.swarm.limits;
    let route = plan.route(host.id().get());

    let set = |builder: ServerBuilder, setting: &ServerSetting| match setting {
        ServerSetting::Interceptor => {
            let scenario = scenario.clone();
            builder.interceptor(move |call, next| intercept(scenario.clone(), call, next))
        }
        ServerSetting::MaxConcurrentHandlers => {
            let relay = plan.swarm.has(Feature::Members).then_some("simulation.Relay.Relay");
            let methods = plan.swarm.codec.methods().names().into_iter().chain(relay);
            let limit = limits.handlers_per_method.unwrap();
            methods.fold(builder, |builder, method| builder.max_concurrent_handlers(method, limit))
        }
        ServerSetting::LatencyTarget => {
            let LogMethods { add_one, set_one, add, set, .. } = plan.swarm.codec.methods();
            let target = millis(1..=300);
            let methods = [add_one, set_one, add, set];
            methods.into_iter().fold(builder, |builder, method| builder.latency_target(method.name(), target))
        }
        ServerSetting::DropAbandonedHandlers => builder.drop_abandoned_handlers(true),
        ServerSetting::Keepalive => builder.keepalive(limits.server_keepalive.0, limits.server_keepalive.1),
        ServerSetting::MaxMessageSize => builder.max_message_size(limits.server_message),
        ServerSetting::MaxMetadataSize => builder.max_metadata_size(limits.metadata),
        ServerSetting::MaxConcurrentRequests => builder.max_concurrent_requests(limits.handlers),
        ServerSetting::LeanFrames => builder.lean_frames(route != Route::Direct { lean_frames: false }),
        ServerSetting::HandshakeTimeout => builder.handshake_timeout(SECOND),
        ServerSetting::IdleTimeout => builder.idle_timeout(SECOND),
        ServerSetting::DrainTimeout => builder.drain_timeout(millis(0..=500)),
        // These two limits have no headroom, so a single leaked slot locks a client out.
        ServerSetting::MaxStreams => builder.max_streams(STREAMS.into()),
        ServerSetting::MaxConnections => builder.max_connections(connections(plan)),
        ServerSetting::RequestsPerSecond | ServerSetting::BytesPerSecond | ServerSetting::PeerConnections => {
            builder.peer_limits(peer_limits(plan, route))
        }
        ServerSetting::MaxPeerMemory => builder.max_peer_memory(limits.memory.unwrap()),
        ServerSetting::Membership => builder.membership(host.id(), plan.nodes()).unwrap(),
        ServerSetting::ClusterId => builder.cluster_id(limits.cluster),
        ServerSetting::OnConnect => {
            let is_calm = plan.is_calm;
            builder.on_connect(move |_| decide_slowly(is_calm))
        }
        ServerSetting::Metrics => builder.metrics(host.name(), 5 * SECOND),
        // For a mounted server, the host server provides these services.
        ServerSetting::GrpcServices if route == Route::Mounted => builder,
        ServerSetting::GrpcServices => builder.health(&Health::new()),
        ServerSetting::PlainGrpc => {
            let is_like_tonic = host.id().get() % 2 == 1;
            let builder =
                if is_like_tonic { builder.plain_grpc_like_tonic() } else { builder.plain_grpc(true) };
            builder.add_service(FrontServer::new(FrontService(scenario.clone())))
        }
        other => panic!("{}", missing_value(*other)),
    };

    // Clients with a cluster id accept a server without one only while it may learn one.
    let mut server = Server::builder().node_id(host.id());
    if limits.of_clients.contains(&ConfigurationSetting::ClusterId) {
        let (sender, receiver) = watch::channel(None);
        let cluster = limits.cluster;
        let delay = millis(0..=2_000);
        tokio::spawn(async move {
            sleep(delay).await;
            sender.send_replace(Some(cluster));
        });
        server = server.cluster_id_from(receiver);
    }

    limits.of_servers.iter().fold(server, set)
}

fn missing_value<S: Setting>(setting: S) -> String {
    format!(
        "give the {} setting {setting:?} a value in gorums-core/tests/simulation/builders.rs. If it depends on \
         the plan or on TLS, list it in `drawn` in plan/limits.rs instead",
        S::BUILDER
    )
}

/// Returns the maximum number of connections to a node, excluding dead ones left behind by faults.
fn connections(plan: &Plan) -> usize {
    let from_nodes = if plan.swarm.nodes_connect() { plan.routes.len() } else { 0 };
    // The client that sends bad input uses one connection for calls and one for raw bytes.
    let from_bad_input = if plan.swarm.has(Feature::BadInput) { 2 } else { 0 };
    plan.programs.len() + from_nodes + from_bad_input + usize::from(plan.plain_calls() > 0)
}

fn peer_limits(plan: &Plan, route: Route) -> PeerLimits {
    let limits = &plan.swarm.limits;

    let mut peer = PeerLimits::new();
    if let Some(requests) = limits.requests_per_second {
        peer = peer.requests_per_second(requests as u64);
    }
    if let Some(bytes) = limits.bytes_per_second {
        peer = peer.bytes_per_second(bytes as u64);
    }
    if limits.servers_have(ServerSetting::PeerConnections) {
        peer = peer.connections(if route.hides_addresses() { connections(plan) } else { number(1..=2) });
    }
    peer
}

/// Rejects the one-way messages that the plan says should fail. This needs an interceptor, because one-way
/// handlers cannot return errors.
async fn intercept(scenario: Arc<Scenario>, call: ServerCall, next: Next) -> Result<Reply, Status> {
    if call.call_type().is_one_way() && call.context().grpc().is_none() {
        let number = number_of(call.metadata(), &call.message::<Work>()?);
        if scenario.plan.calls[number].handler.outcome == Outcome::Refuses {
            sim::reached("an interceptor refused a one-way message");
            return Err(Status::new(REFUSALS[0], "told to refuse"));
        }
    }
    next.run(call).await
}

/// A slow connect hook that sometimes fails during the fault phase, as if its backend were unavailable.
async fn decide_slowly(is_calm: bool) -> Result<(), Status> {
    sleep(millis(0..=30)).await;
    if !is_calm && sim::elapsed() < BUSY && chance(0.15) {
        return Err(Status::unavailable("told to fail"));
    }
    Ok(())
}

fn marked(key: &'static str) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert(key, 1.into());
    metadata
}

struct Marker;

impl Propagator for Marker {
    fn inject(&self, _: &Span, metadata: &mut MetadataMap) {
        metadata.insert(TRACE, 1.into());
    }

    fn extract(&self, _: &MetadataMap, _: &Span) {}
}

/// A short sweep may never draw a new setting, so this test applies all of them.
#[test]
fn every_freely_drawn_setting_has_a_value() {
    Simulation::new().seeds(1).run(async |sim| {
        let mut plan = Plan::draw();
        plan.swarm.limits = Limits::draw_share(&plan.swarm.features, 1.0);
        // On these routes, `lean_frames` and `health` change the builder.
        plan.routes.fill(Route::Direct { lean_frames: false });
        let scenario = Scenario::new(plan);
        let host = sim.node(1, async |_| std::future::pending().await);

        let of_clients = ConfigurationSetting::of(&options(&host, &scenario.plan));
        let of_servers = ServerSetting::of(&server(&host, &scenario));

        assert_applied(&scenario.plan.swarm.limits.of_clients, &of_clients);
        assert_applied(&scenario.plan.swarm.limits.of_servers, &of_servers);
    });
}

fn assert_applied<S: Setting + PartialEq>(drawn: &[S], applied: &[S]) {
    for setting in drawn {
        assert!(
            applied.contains(setting),
            "{setting:?} has its default value: change it in gorums-core/tests/simulation/builders.rs, and \
             report it from `of` in gorums-core/src/testing/catalog/settings.rs"
        );
    }
}

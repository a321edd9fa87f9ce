//! A test value and the expected effect for each server setting. Adding a setting without a row is a compile
//! error.

use std::time::Duration;

use gorums_core::testing::catalog::ServerSetting;
use gorums_core::{
    ClientTls, ClusterId, ConfigurationBuilder, MembersOnly, Next, NodeId, PeerLimits, PinnedKeys,
    ServerBuilder, ServerCall, ServerTls, Status,
};

use super::effect::Effect;
use super::fixture::{RequestPath, server_key};
use super::work::{HAS_SENDER, TOKEN, WORK, Work};
use crate::common::{KIB, MINUTE, MS, SECOND};

type OnServer = fn(ServerBuilder, &Work) -> ServerBuilder;
type OnConfiguration = fn(ConfigurationBuilder) -> ConfigurationBuilder;

pub struct Row {
    /// The first cell of the row in the documented table.
    pub label: &'static str,
    pub setting: Option<ServerSetting>,
    pub effect: Effect,
    pub on_server: OnServer,
    /// Applies the equivalent setting to the member's configuration, if there is one.
    pub on_configuration: Option<OnConfiguration>,
    /// The expected cell text for a request path on which the effect appears even without the setting. If
    /// this is `None`, the test fails when that happens.
    pub if_seen_anyway: Option<&'static str>,
    /// Applies the other settings that this one depends on.
    pub base: fn(ServerBuilder, RequestPath) -> ServerBuilder,
    /// Whether clients, and the host server of a mount, use TLS. Clients present no certificate.
    pub uses_tls: bool,
    /// Whether clients claim to be a member.
    pub claims_id: bool,
    /// The network delay in each direction.
    pub delay: Option<Duration>,
}

impl Row {
    fn new(label: &'static str, effect: Effect, on_server: OnServer) -> Self {
        Self {
            label,
            setting: None,
            effect,
            on_server,
            on_configuration: None,
            if_seen_anyway: None,
            base: |server, _| server,
            uses_tls: false,
            claims_id: false,
            delay: None,
        }
    }

    fn or_configuration(self, set: OnConfiguration) -> Self {
        Self { on_configuration: Some(set), ..self }
    }

    fn if_seen_anyway(self, cell: &'static str) -> Self {
        Self { if_seen_anyway: Some(cell), ..self }
    }
}

/// Returns the rows for a setting, one for each behaviour that it controls.
pub fn of(setting: ServerSetting) -> Vec<Row> {
    let mut rows = vec![main_row(setting)];
    if setting == ServerSetting::HandshakeTimeout {
        let row = Row::new("`handshake_timeout`, for hooks", Effect::Rejected, rows[0].on_server);
        rows.push(Row { base: with_slow_hook, ..row });
    }
    rows.into_iter().map(|row| Row { setting: Some(setting), ..row }).collect()
}

/// Returns the rows that belong to no setting: bans, and the request details that an access check can use.
pub fn without_setting() -> [Row; 3] {
    let regardless = |label, effect| Row::new(label, effect, |server, _| server).if_seen_anyway("yes");
    [
        regardless("`ban`", Effect::RejectedAfterBan),
        regardless("`ctx.sender()`", Effect::ReplyContains(HAS_SENDER)),
        regardless("`ctx.connection_metadata()`", Effect::ReplyContains(TOKEN)),
    ]
}

#[expect(clippy::too_many_lines, reason = "a table with one entry per setting")]
fn main_row(setting: ServerSetting) -> Row {
    use Effect::*;
    use ServerSetting as S;
    match setting {
        S::Services => {
            Row::new("`add_service`", Answered, |server, work| server.add_service(work.gorums_service()))
                .if_seen_anyway("no")
        }
        S::GrpcServices => {
            Row::new("`add_grpc_service`", Answered, |server, work| server.add_grpc_service(work.clone()))
                .if_seen_anyway("no")
        }
        S::PlainGrpc => {
            Row::new("`plain_grpc`", Answered, |server, _| server.plain_grpc(true)).if_seen_anyway("no")
        }
        S::PlainGrpcLikeTonic => Row::new("`plain_grpc_like_tonic`", StaysConnected(MINUTE), |server, _| {
            server.plain_grpc_like_tonic()
        })
        .if_seen_anyway("no"),
        S::Metrics => {
            Row::new("`metrics` of handlers", Counted, |server, _| server.metrics("member", MINUTE))
        }

        S::Tls => Row::new("`tls`", Rejected, |server, _| server.tls(tls_for_any_client()))
            .or_configuration(|nodes| nodes.tls(ClientTls::pinned_anonymous(&PinnedKeys::default()))),
        S::AllowAnonymousClients => Row {
            base: |server, _| server.tls(ServerTls::pinned(&server_key(), &PinnedKeys::default())),
            uses_tls: true,
            ..Row::new("`allow_anonymous_clients`", Answered, |server, _| server.allow_anonymous_clients())
                .if_seen_anyway("no")
        },
        S::TrustClaimedIds => Row {
            base: |server, path| {
                if path == RequestPath::Mount { server } else { server.tls(tls_for_any_client()) }
            },
            uses_tls: true,
            claims_id: true,
            ..Row::new("`trust_claimed_ids`", Answered, |server, _| server.trust_claimed_ids())
                .if_seen_anyway("no")
        },
        S::OnConnect => Row::new("`on_connect`", Rejected, |server, _| {
            server.on_connect(async |_| Err(Status::permission_denied("nobody")))
        }),
        S::Interceptor => Row::new("`interceptor`", Rejected, |server, _| {
            server.interceptor(|_: ServerCall, _: Next| async { Err(Status::permission_denied("nobody")) })
        }),
        S::Membership => Row::new("`MembersOnly`, with `membership`", Rejected, |server, work| {
            server.membership(1, [1]).unwrap().add_service(MembersOnly(work.gorums_service()))
        }),
        S::NodeId => Row::new("`node_id`", Rejected, |server, _| server.node_id(NodeId::new(7).unwrap())),
        S::ClusterId => {
            Row::new("`cluster_id`", Rejected, |server, _| server.cluster_id(ClusterId::random()))
        }

        S::MaxMessageSize => Row::new("`max_message_size`", LongRequestRejected, |server, _| {
            server.max_message_size(256 * KIB)
        })
        .or_configuration(|nodes| nodes.max_message_size(256 * KIB)),
        S::MaxMetadataSize => Row::new("`max_metadata_size`", LongMetadataRejected, |server, _| {
            server.max_metadata_size(2 * KIB)
        }),
        S::MaxConcurrentRequests => {
            Row::new("`max_concurrent_requests`", NotConcurrent([0, 0]), |server, _| {
                server.max_concurrent_requests(1)
            })
        }
        S::MaxConcurrentHandlers => {
            Row::new("`max_concurrent_handlers`", NotConcurrent([0, 0]), |server, _| {
                server.max_concurrent_handlers(WORK.name(), 1)
            })
        }
        S::LatencyTarget => Row {
            base: |server, _| server.max_concurrent_handlers(WORK.name(), 1),
            ..Row::new("`latency_target`", OverloadRejected, |server, _| {
                server.latency_target(WORK.name(), 60 * MS)
            })
        },
        S::DropAbandonedHandlers => {
            Row::new("`drop_abandoned_handlers`", AbandonedHandlerDropped, |server, _| {
                server.drop_abandoned_handlers(true)
            })
            .if_seen_anyway("always")
        }
        S::DrainTimeout => {
            Row::new("`drain_timeout`", SlowHandlerOutlivesStop, |server, _| server.drain_timeout(MINUTE))
                .or_configuration(|nodes| nodes.drain_timeout(MINUTE))
        }

        S::RequestsPerSecond => Row::new("`peer_limits`: requests", BurstRejected, |server, _| {
            server.peer_limits(PeerLimits::new().requests_per_second(5))
        }),
        S::BytesPerSecond => Row::new("`peer_limits`: bytes", LongRequestDelayed, |server, _| {
            server.peer_limits(PeerLimits::new().bytes_per_second(128 << 10))
        }),
        S::PeerConnections => Row::new("`peer_limits`: connections", RejectedAsSecond, |server, _| {
            server.peer_limits(PeerLimits::new().connections(1))
        }),
        S::MaxPeerMemory => {
            Row::new("`max_peer_memory`", LongRequestRejected, |server, _| server.max_peer_memory(512 * KIB))
        }

        S::MaxConnections => {
            Row::new("`max_connections`", RejectedAsSecond, |server, _| server.max_connections(1))
        }
        S::MaxStreams => Row::new("`max_streams`", NotConcurrent([0, 1]), |server, _| server.max_streams(1)),
        S::HandshakeTimeout => Row {
            delay: Some(200 * MS),
            ..Row::new("`handshake_timeout`, for handshakes", Rejected, |server, _| {
                server.handshake_timeout(100 * MS)
            })
        },
        S::IdleTimeout => {
            Row::new("`idle_timeout`", Reconnects(3 * SECOND), |server, _| server.idle_timeout(100 * MS))
        }
        S::Keepalive => {
            Row::new("`keepalive`", SilenceBreaksCall, |server, _| server.keepalive(100 * MS, 100 * MS))
                .or_configuration(|nodes| nodes.keepalive(100 * MS, 100 * MS))
        }
        S::LeanFrames => {
            Row::new("`lean_frames`", TravelsInDataFrames, |server, _| server.lean_frames(false))
                .if_seen_anyway("no")
        }
    }
}

fn tls_for_any_client() -> ServerTls {
    ServerTls::from_rustls(server_key().server_config(), |_| None)
}

fn with_slow_hook(server: ServerBuilder, _: RequestPath) -> ServerBuilder {
    server.on_connect(async |_| {
        tokio::time::sleep(SECOND).await;
        Ok(())
    })
}

//! Lists which simulation covers each builder setting, and generates the values that `mixed` uses for those
//! settings.

use std::fmt::Debug;
use std::time::Duration;

use gorums::testing::catalog::{ConfigurationSetting, ServerSetting, SystemSetting};
use gorums::testing::sim;
use gorums::{Backoff, ClusterId};

use super::Feature;
use crate::draw::{chance, millis, number, one_of};
use crate::{KIB, MIB, MS, SECOND};

/// The default value of `max_concurrent_requests`.
pub const DEFAULT_HANDLER_LIMIT: usize = 1_024;
const DEFAULT_KEEPALIVE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(3));
/// How long a connection can stay open after a fault leaves it without a stream, given the default handshake
/// and idle timeouts.
const LINGERING: Duration = Duration::from_secs(6);

/// Specifies which simulation exercises a setting.
#[derive(Clone, Copy, PartialEq)]
pub enum Drawn {
    /// Chosen by `mixed`, independently of the rest of the plan. `builders.rs` gives each a value.
    Freely,
    /// Set by `mixed`, in `hosts.rs` or `client.rs`, either always or when a [`Feature`] requires it.
    WithPlan,
    /// Chosen in `committee.rs`, which uses TLS.
    InCommittee,
}

pub trait Setting: Copy + Debug + 'static {
    const BUILDER: &str;
    const EACH: &[Self];

    fn drawn(self) -> Drawn;

    /// Returns the name of the state that a sweep reaches when a builder uses this setting.
    fn state(self) -> String {
        format!("{}: {self:?}", Self::BUILDER)
    }

    fn all_drawn(drawn: Drawn) -> impl Iterator<Item = Self> {
        Self::EACH.iter().copied().filter(move |setting| setting.drawn() == drawn)
    }
}

impl Setting for ConfigurationSetting {
    const BUILDER: &str = "configuration";
    const EACH: &[Self] = Self::ALL;

    fn drawn(self) -> Drawn {
        match self {
            Self::Nodes | Self::LocalNode | Self::Callbacks | Self::Connector => Drawn::WithPlan,
            Self::Committee | Self::Tls => Drawn::InCommittee,
            _ => Drawn::Freely,
        }
    }
}

impl Setting for ServerSetting {
    const BUILDER: &str = "server";
    const EACH: &[Self] = Self::ALL;

    fn drawn(self) -> Drawn {
        match self {
            Self::Services | Self::NodeId | Self::PlainGrpcLikeTonic => Drawn::WithPlan,
            Self::Tls | Self::TrustClaimedIds | Self::AllowAnonymousClients => Drawn::InCommittee,
            _ => Drawn::Freely,
        }
    }
}

impl Setting for SystemSetting {
    const BUILDER: &str = "system";
    const EACH: &[Self] = Self::ALL;

    fn drawn(self) -> Drawn {
        match self {
            Self::Own | Self::Members | Self::Listen | Self::Server | Self::Configuration => Drawn::WithPlan,
            Self::Committee | Self::Key => Drawn::InCommittee,
        }
    }
}

/// Returns the states that a sweep must reach to cover every setting in the given category.
pub fn states(drawn: Drawn) -> Vec<String> {
    (ConfigurationSetting::all_drawn(drawn).map(Setting::state))
        .chain(ServerSetting::all_drawn(drawn).map(Setting::state))
        .chain(SystemSetting::all_drawn(drawn).map(Setting::state))
        .collect()
}

/// Records that a builder used these settings.
pub fn count(settings: &[impl Setting]) {
    for setting in settings {
        sim::reached(&setting.state());
    }
}

/// The settings that a seed enables, and the effective values. Any other setting has its documented default
/// value.
#[derive(Clone, Debug)]
pub struct Limits {
    pub of_clients: Vec<ConfigurationSetting>,
    pub of_servers: Vec<ServerSetting>,
    pub cluster: ClusterId,
    pub timeout: Duration,
    pub client_keepalive: (Duration, Duration),
    pub server_keepalive: (Duration, Duration),
    pub backoff: Backoff,
    pub connect_timeout: Duration,
    pub drain_timeout: Duration,
    pub queue: usize,
    pub client_message: usize,
    pub server_message: usize,
    pub metadata: usize,
    /// The maximum number of concurrent requests per stream.
    pub handlers: usize,
    pub handlers_per_method: Option<usize>,
    pub requests_per_second: Option<usize>,
    pub bytes_per_second: Option<usize>,
    pub memory: Option<usize>,
}

impl Limits {
    /// Generates random limits. A third of the seeds keep all defaults. The rest change half of the settings,
    /// so that even light traffic reaches the limits.
    pub fn draw(features: &[Feature]) -> Self {
        Self::draw_share(features, one_of(&[0.0, 0.5, 0.5]))
    }

    /// Generates random limits, changing each setting with a probability of `share`.
    pub fn draw_share(features: &[Feature], share: f64) -> Self {
        let of_clients: Vec<_> =
            ConfigurationSetting::all_drawn(Drawn::Freely).filter(|_| chance(share)).collect();
        let of_servers: Vec<_> = ServerSetting::all_drawn(Drawn::Freely).filter(|_| chance(share)).collect();

        let client = |setting| of_clients.contains(&setting);
        let server = |setting| of_servers.contains(&setting);
        let keepalive =
            |is_drawn| either(is_drawn, (millis(300..=1_000), millis(300..=500)), DEFAULT_KEEPALIVE);
        let backoff = Backoff { initial: millis(5..=100), max: millis(100..=800) };
        // The two ends use different limits, so that each can reject a message that the other allowed.
        let (client_message, server_message) =
            either(features.contains(&Feature::TooLongMessages), (48 * KIB, 64 * KIB), (8 * MIB, 2 * MIB));

        Self {
            cluster: ClusterId::random(),
            timeout: either(client(ConfigurationSetting::Timeout), millis(500..=4_000), 5 * SECOND),
            client_keepalive: keepalive(client(ConfigurationSetting::Keepalive)),
            server_keepalive: keepalive(server(ServerSetting::Keepalive)),
            backoff: either(client(ConfigurationSetting::Backoff), backoff, Backoff::default()),
            connect_timeout: either(
                client(ConfigurationSetting::ConnectTimeout),
                millis(300..=600),
                2 * SECOND,
            ),
            drain_timeout: either(client(ConfigurationSetting::DrainTimeout), millis(0..=500), 5 * SECOND),
            queue: either(
                client(ConfigurationSetting::QueueLimit),
                one_of(&[500, 2_000, 256 * KIB, MIB]),
                16 * MIB,
            ),
            client_message: either(client(ConfigurationSetting::MaxMessageSize), client_message, 4 * MIB),
            server_message: either(server(ServerSetting::MaxMessageSize), server_message, 4 * MIB),
            metadata: either(server(ServerSetting::MaxMetadataSize), 2 * KIB, 16 * KIB),
            handlers: either(
                server(ServerSetting::MaxConcurrentRequests),
                one_of(&[1, 4, 16]),
                DEFAULT_HANDLER_LIMIT,
            ),
            handlers_per_method: server(ServerSetting::MaxConcurrentHandlers).then(|| number(1..=3)),
            requests_per_second: server(ServerSetting::RequestsPerSecond).then(|| one_of(&[10, 30, 300])),
            bytes_per_second: server(ServerSetting::BytesPerSecond)
                .then(|| one_of(&[16 * KIB, MIB, 32 * MIB])),
            memory: server(ServerSetting::MaxPeerMemory).then(|| one_of(&[3 * MIB, 8 * MIB, 64 * MIB])),
            of_clients,
            of_servers,
        }
    }

    pub fn clients_have(&self, setting: ConfigurationSetting) -> bool {
        self.of_clients.contains(&setting)
    }

    pub fn servers_have(&self, setting: ServerSetting) -> bool {
        self.of_servers.contains(&setting)
    }

    /// Returns the largest message size that both ends accept.
    pub fn message(&self) -> usize {
        self.client_message.min(self.server_message)
    }

    /// Returns the maximum time that a client takes to detect a dead node.
    pub fn client_detection(&self) -> Duration {
        self.client_keepalive.0 + self.client_keepalive.1
    }

    /// Returns the maximum time until both ends detect a dead connection.
    pub fn detection(&self) -> Duration {
        self.client_detection().max(self.server_keepalive.0 + self.server_keepalive.1)
    }

    /// Returns the maximum time from the last fault until a node has reconnected and replied.
    pub fn recovery(&self) -> Duration {
        let counts_connections = self.servers_have(ServerSetting::MaxConnections)
            || self.servers_have(ServerSetting::PeerConnections);

        // In the worst case, the dead connection is detected and frees its slot, a dial in progress times
        // out, and the next dial waits for the maximum backoff. A few round trips follow.
        self.detection()
            + either(counts_connections, LINGERING, Duration::ZERO)
            + self.connect_timeout
            + self.backoff.max
            + 1_500 * MS
    }
}

fn either<T>(is_drawn: bool, drawn: T, default: T) -> T {
    if is_drawn { drawn } else { default }
}

//! The plan that a seed generates: features, nodes, options and client programs.

pub mod call;
pub mod limits;
pub mod rule;

use std::time::Duration;

use gorums::testing::catalog::{CallKind, CallOption, ConfigurationSetting, ServerSetting};

use self::call::Call;
use self::limits::Limits;
use crate::draw::{chance, millis, number, one_of, subset};
use crate::messages::Codec;
use crate::{KIB, MS, SECOND};

/// The length of the initial phase, during which calls start and faults are injected.
pub const BUSY: Duration = Duration::from_secs(4);
/// The maximum number of steps in a program, chosen so that CI has time for 300 seeds.
const MAX_STEPS: usize = 20;
/// An upper bound on the size of a message, excluding the padding in its body and metadata.
pub const ENVELOPE: usize = 400;
/// The memory overhead that a server charges per request, in addition to the request's size.
pub const REQUEST_MEMORY: usize = KIB;
/// The memory that a server charges per stream.
const STREAM_MEMORY: usize = 32 * KIB;
/// The number of order keys (0 to 2) that members use to call one another.
pub const NODE_KEYS: usize = 3;
/// The plan raises `bytes_per_second` until all of its requests can be sent within this many seconds, so that
/// no seed runs for too long.
const THROTTLED_SECONDS: usize = 20;

/// A behavior or fault that a run may include. Each seed enables a random subset, so that rare combinations
/// are tested often.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Feature {
    Stages,
    Failover,
    /// Some RPCs fail over to the node suggested by a hint.
    Hints,
    Stragglers,
    Interceptors,
    DroppedCalls,
    /// Some RPCs and quorum calls are uncancellable.
    Uncancellable,
    /// Some quorum uploads send different chunks to each node.
    Scatter,
    StalledCallers,
    SlowReaders,
    Release,
    /// Some methods are `parallel`.
    Parallel,
    Lock,
    Sleep,
    FailingHandlers,
    TypedErrors,
    PanickingHandlers,
    ReturnOnCancellation,
    NestedCalls,
    CallsBack,
    LargeMessages,
    TooLongMessages,
    Bursts,
    Mounted,
    Proxy,
    GoAway,
    Shutdown,
    SwappedAddresses,
    SlowDisk,
    SlowLink,
    BadInput,
    /// The nodes are the members of a `System`.
    Members,
}

impl Feature {
    pub const ALL: &[Self] = &[
        Self::Stages,
        Self::Failover,
        Self::Hints,
        Self::Stragglers,
        Self::Interceptors,
        Self::DroppedCalls,
        Self::Uncancellable,
        Self::Scatter,
        Self::StalledCallers,
        Self::SlowReaders,
        Self::Release,
        Self::Parallel,
        Self::Lock,
        Self::Sleep,
        Self::FailingHandlers,
        Self::TypedErrors,
        Self::PanickingHandlers,
        Self::ReturnOnCancellation,
        Self::NestedCalls,
        Self::CallsBack,
        Self::LargeMessages,
        Self::TooLongMessages,
        Self::Bursts,
        Self::Mounted,
        Self::Proxy,
        Self::GoAway,
        Self::Shutdown,
        Self::SwappedAddresses,
        Self::SlowDisk,
        Self::SlowLink,
        Self::BadInput,
        Self::Members,
    ];
}

/// The features and settings that a seed enables. Its calls are generated from these.
#[derive(Debug)]
pub struct Swarm {
    pub nodes: u32,
    pub features: Vec<Feature>,
    pub kinds: Vec<CallKind>,
    pub options: Vec<CallOption>,
    pub codec: Codec,
    /// The names of the methods that are `parallel`.
    pub parallel: Vec<&'static str>,
    pub limits: Limits,
}

impl Swarm {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Decides at random whether to use `feature` this time. Always returns `false` if the feature is
    /// disabled.
    pub fn uses(&self, feature: Feature, probability: f64) -> bool {
        self.has(feature) && chance(probability)
    }

    pub fn nodes_connect(&self) -> bool {
        self.has(Feature::Members) || self.has(Feature::NestedCalls)
    }
}

/// How clients reach a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Route {
    Direct { lean_frames: bool },
    Mounted,
    Proxied,
}

impl Route {
    /// Returns whether all clients appear to the node as a single peer.
    pub fn hides_addresses(self) -> bool {
        !matches!(self, Self::Direct { .. })
    }
}

#[derive(Debug)]
pub struct Plan {
    pub swarm: Swarm,
    /// Whether the run is free of host and link faults.
    pub is_calm: bool,
    /// The route to each node, in node order.
    pub routes: Vec<Route>,
    /// All calls, indexed by call number.
    pub calls: Vec<Call>,
    /// The program of each client, in client order.
    pub programs: Vec<Vec<Step>>,
    /// The nodes that are cut off from [`BUSY`] until [`healed`](Self::healed).
    pub minority: Vec<u32>,
    /// Whether the calls use enough memory to reach `max_peer_memory`.
    can_fill_memory: bool,
    /// Whether the calls send enough data to reach `bytes_per_second`.
    can_be_throttled: bool,
}

/// A group of calls that start at the same instant, in order.
#[derive(Debug)]
pub struct Step {
    pub pause: Duration,
    pub calls: std::ops::Range<usize>,
    /// Whether the next step waits for these calls to finish.
    pub waits: bool,
}

impl Plan {
    pub fn draw() -> Self {
        let mut kinds = subset(CallKind::ALL);
        kinds.push(one_of(CallKind::ALL));

        let mut features = subset(Feature::ALL);
        // Connections between members are slow to simulate, and add little coverage unless handlers use them.
        if !features.contains(&Feature::NestedCalls) && chance(0.75) {
            features.retain(|feature| *feature != Feature::Members);
        }

        let nodes = one_of(&[3, 3, 4, 5]);
        let limits = Limits::draw(&features);
        let codec = if chance(0.5) { Codec::Prost } else { one_of(&Codec::ALL[1..]) };

        let mut parallel = subset(&codec.methods().names());
        parallel.retain(|_| features.contains(&Feature::Parallel));
        let swarm =
            Swarm { nodes, features, kinds, options: subset(CallOption::ALL), codec, parallel, limits };

        let is_calm = chance(0.3);
        let route = |_| match () {
            () if swarm.uses(Feature::Mounted, 0.5) => Route::Mounted,
            () if swarm.uses(Feature::Proxy, 0.5) => Route::Proxied,
            () => Route::Direct {
                lean_frames: !swarm.limits.servers_have(ServerSetting::LeanFrames) || chance(0.3),
            },
        };
        let routes = (0..nodes).map(route).collect();

        let first = number(1..=nodes as usize) as u32;
        let minority_size = if is_calm { 0 } else { (nodes - 1) / 2 };
        let minority = (first..first + minority_size).map(|node| node % nodes + 1).collect();

        let mut plan = Self {
            swarm,
            is_calm,
            routes,
            calls: Vec::new(),
            programs: Vec::new(),
            minority,
            can_fill_memory: false,
            can_be_throttled: false,
        };

        for client in 0..number(1..=3) {
            let program = plan.draw_program(client);
            plan.programs.push(program);
        }
        plan.weigh_calls();

        plan
    }

    /// Determines which limits the calls can reach, and raises `bytes_per_second` if the calls would
    /// otherwise take too long.
    fn weigh_calls(&mut self) {
        let total = |weight: &dyn Fn(&Call) -> usize| -> usize {
            let attempts = |call: &Call| call.options.retry.map_or(1, |retries| retries.attempts as usize);
            self.calls.iter().map(|call| attempts(call) * weight(call)).sum()
        };

        let bytes = total(&|call| call.request_bytes(&self.swarm))
            + (self.nested_requests() + self.plain_calls()) * ENVELOPE;
        let limits = &mut self.swarm.limits;
        limits.bytes_per_second = limits.bytes_per_second.map(|rate| rate.max(bytes / THROTTLED_SECONDS));
        self.can_be_throttled = limits.bytes_per_second.is_some_and(|rate| bytes > rate);

        let memory = total(&|call| self.call_memory(call)) + self.stream_memory();
        self.can_fill_memory = self.swarm.limits.memory.is_some_and(|limit| memory > limit / 2);
    }

    /// Returns the maximum memory that a node charges for one attempt. A throttled message also occupies the
    /// reassembly buffer.
    pub fn call_memory(&self, call: &Call) -> usize {
        let reassembly = if self.can_be_throttled { call.longest_request(&self.swarm) } else { 0 };
        call.memory(&self.swarm) + reassembly
    }

    /// Returns whether every stream is expected to stay intact for the whole run.
    pub fn is_steady(&self) -> bool {
        self.is_calm && !self.can_fill_memory
    }

    /// Returns whether streams stay intact and unthrottled, so that only network latency delays messages.
    pub fn is_prompt(&self) -> bool {
        self.is_steady() && !self.can_be_throttled
    }

    /// Returns the maximum memory that a node charges for its streams. This includes streams from clients,
    /// from the sender of bad input, and to and from other nodes.
    pub fn stream_memory(&self) -> usize {
        let node_peers = if self.swarm.nodes_connect() { 2 * self.routes.len() } else { 0 };
        (self.programs.len() + 1 + node_peers) * usize::from(crate::builders::STREAMS) * STREAM_MEMORY
    }

    /// Returns the maximum number of nested requests that one node can receive, assuming that each handler
    /// runs once.
    fn nested_requests(&self) -> usize {
        let nodes = self.routes.len();
        self.calls.iter().filter(|call| call.handler.nested.is_some()).count() * nodes * (1 + nodes)
    }

    /// Returns whether the clients use admission control. It is on by default, so a plan that picks the
    /// `AdmissionControl` setting uses that setting to turn it off.
    pub fn has_admission_control(&self) -> bool {
        !self.swarm.limits.clients_have(ConfigurationSetting::AdmissionControl)
    }

    /// Returns the number of plain gRPC calls that the tonic client makes.
    pub fn plain_calls(&self) -> usize {
        if self.swarm.limits.servers_have(ServerSetting::PlainGrpc) { crate::plain::PLAIN_CALLS } else { 0 }
    }

    fn draw_program(&mut self, client: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut elapsed = Duration::ZERO;
        let longest_pause = one_of(&[40, 200, 500]);
        let mut bursts = if self.swarm.has(Feature::Bursts) { 2 } else { 0 };

        while elapsed < BUSY && steps.len() < MAX_STEPS {
            let mut first = self.calls.len();
            let mut pause = millis(0..=longest_pause);
            elapsed += pause + 20 * MS;

            if bursts > 0 && chance(0.15) {
                bursts -= 1;
                // Start a few calls first, because a burst mainly affects calls that are already running.
                self.calls.extend((0..4).map(|_| Call::draw(&self.swarm, client)));
                steps.push(Step { pause, calls: first..self.calls.len(), waits: false });

                first = self.calls.len();
                pause = millis(10..=60);
                self.calls.extend(Call::draw_burst(&self.swarm, client));
            } else {
                let count = if chance(0.7) { 1 } else { number(2..=6) };
                self.calls.extend((0..count).map(|_| Call::draw(&self.swarm, client)));
            }
            steps.push(Step { pause, calls: first..self.calls.len(), waits: chance(0.3) });
        }

        steps
    }

    pub fn nodes(&self) -> std::ops::RangeInclusive<u32> {
        1..=self.swarm.nodes
    }

    pub fn route(&self, node: u32) -> Route {
        self.routes[node as usize - 1]
    }

    pub fn address(&self, node: u32) -> String {
        format!("{}{node}:9000", if self.route(node) == Route::Proxied { "proxy" } else { "node" })
    }

    pub fn addresses(&self) -> impl Iterator<Item = (u32, String)> {
        self.nodes().map(|node| (node, self.address(node)))
    }

    /// Returns the time at which the last fault is healed.
    pub fn healed(&self) -> Duration {
        if self.is_calm { BUSY } else { BUSY + self.swarm.limits.recovery() + SECOND }
    }
}

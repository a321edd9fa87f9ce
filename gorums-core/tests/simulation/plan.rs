//! What a seed consists of: features, nodes, options, and the programs of the clients.

pub mod call;
pub mod rule;

use std::time::Duration;

use gorums::Backoff;
use gorums::testing::catalog::{CallKind, CallOption};

use self::call::Call;
use crate::draw::{chance, millis, number, one_of, subset};
use crate::{KIB, MIB, MS, SECOND};

/// Calls start, and faults happen, until then.
pub const BUSY: Duration = Duration::from_secs(4);
/// The default of `max_concurrent_requests`.
const DEFAULT_HANDLER_LIMIT: usize = 1_024;

/// Something that a program does, or that happens to it. Each seed has a random subset, so that rare pairs meet often.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Feature {
    Stages,
    Failover,
    Stragglers,
    Interceptors,
    DroppedCalls,
    StalledCallers,
    SlowReaders,
    Release,
    Lock,
    Sleep,
    FailingHandlers,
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
    ShortPauses,
    DroppedHandlers,
    LimitedHandlers,
}

impl Feature {
    pub const ALL: &[Self] = &[
        Self::Stages,
        Self::Failover,
        Self::Stragglers,
        Self::Interceptors,
        Self::DroppedCalls,
        Self::StalledCallers,
        Self::SlowReaders,
        Self::Release,
        Self::Lock,
        Self::Sleep,
        Self::FailingHandlers,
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
        Self::ShortPauses,
        Self::DroppedHandlers,
        Self::LimitedHandlers,
    ];
}

/// The choices from which the calls of a seed are drawn.
#[derive(Debug)]
pub struct Swarm {
    pub nodes: u32,
    pub features: Vec<Feature>,
    pub kinds: Vec<CallKind>,
    pub options: Vec<CallOption>,
    pub limits: Limits,
}

impl Swarm {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Whether to use a feature this time.
    pub fn uses(&self, feature: Feature, probability: f64) -> bool {
        self.has(feature) && chance(probability)
    }
}

/// The options of servers and configurations. Half of the seeds keep the defaults; the others reach the limits with few bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub are_default: bool,
    pub keepalive: (Duration, Duration),
    pub backoff: Backoff,
    pub connect_timeout: Duration,
    pub queue: usize,
    /// Of the servers. Clients keep the default.
    pub message: usize,
    pub handlers: usize,
}

impl Limits {
    fn draw(features: &[Feature]) -> Self {
        if chance(0.5) {
            return Self {
                are_default: true,
                keepalive: (10 * SECOND, 3 * SECOND),
                backoff: Backoff::default(),
                connect_timeout: 2 * SECOND,
                queue: 16 * MIB,
                message: 4 * MIB,
                handlers: DEFAULT_HANDLER_LIMIT,
            };
        }
        Self {
            are_default: false,
            keepalive: (millis(300..=1_000), millis(300..=500)),
            backoff: Backoff { initial: millis(5..=100), max: millis(100..=800) },
            connect_timeout: millis(300..=600),
            queue: one_of(&[500, 2_000, 256 * KIB, MIB]),
            // Only a limit below the client's lets a message that is too long reach the server.
            message: if features.contains(&Feature::TooLongMessages) { 64 * KIB } else { 4 * MIB },
            handlers: one_of(&[1, 4, 16]),
        }
    }

    /// How long it takes at most until a dead node is noticed.
    pub fn detection(&self) -> Duration {
        self.keepalive.0 + self.keepalive.1
    }

    /// How long it takes at most, after the last fault, until a node is connected again and has answered.
    pub fn recovery(&self) -> Duration {
        // The dead connection is noticed, a dial that was under way fails, and the next one follows the longest pause. Then
        // come some round trips.
        self.detection() + self.connect_timeout + self.backoff.max + 1_500 * MS
    }
}

/// How clients reach a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Route {
    Direct { lean_frames: bool },
    Mounted,
    Proxied,
}

#[derive(Debug)]
pub struct Plan {
    pub swarm: Swarm,
    /// Nothing happens to hosts or links.
    pub is_calm: bool,
    /// By the index of the node.
    pub routes: Vec<Route>,
    /// All calls, by their numbers.
    pub calls: Vec<Call>,
    /// By the index of the client.
    pub programs: Vec<Vec<Step>>,
    /// The nodes that are cut off from [`BUSY`] until [`healed`](Self::healed).
    pub minority: Vec<u32>,
}

/// Calls that start at the same moment, in this order.
#[derive(Debug)]
pub struct Step {
    pub pause: Duration,
    pub calls: std::ops::Range<usize>,
    /// The next step waits until they have ended.
    pub waits: bool,
}

impl Plan {
    pub fn draw() -> Self {
        let mut kinds = subset(CallKind::ALL);
        kinds.push(one_of(CallKind::ALL));
        let features = subset(Feature::ALL);
        let (nodes, limits) = (one_of(&[3, 3, 4, 5]), Limits::draw(&features));
        let swarm = Swarm { nodes, features, kinds, options: subset(CallOption::ALL), limits };
        let is_calm = chance(0.3);
        let route = |_| match () {
            () if swarm.uses(Feature::Mounted, 0.5) => Route::Mounted,
            () if swarm.uses(Feature::Proxy, 0.5) => Route::Proxied,
            () => Route::Direct { lean_frames: limits.are_default || chance(0.6) },
        };
        let routes = (0..nodes).map(route).collect();
        let first = number(1..=nodes as usize) as u32;
        let broken = if is_calm { 0 } else { (nodes - 1) / 2 };
        let minority = (first..first + broken).map(|node| node % nodes + 1).collect();
        let mut plan = Self { swarm, is_calm, routes, calls: Vec::new(), programs: Vec::new(), minority };
        for client in 0..number(1..=3) {
            let program = plan.draw_program(client);
            plan.programs.push(program);
        }
        plan
    }

    fn draw_program(&mut self, client: usize) -> Vec<Step> {
        let (mut steps, mut at) = (Vec::new(), Duration::ZERO);
        let longest_pause = one_of(&[40, 200, 500]);
        let mut bursts = if self.swarm.has(Feature::Bursts) { 2 } else { 0 };
        while at < BUSY && steps.len() < 24 {
            let (mut first, mut pause) = (self.calls.len(), millis(0..=longest_pause));
            at += pause + 20 * MS;
            if bursts > 0 && chance(0.15) {
                bursts -= 1;
                // A burst matters most to the calls that are running when it arrives.
                self.calls.extend((0..4).map(|_| Call::draw(&self.swarm, client)));
                steps.push(Step { pause, calls: first..self.calls.len(), waits: false });
                (first, pause) = (self.calls.len(), millis(10..=60));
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

    /// From then on, nothing is broken.
    pub fn healed(&self) -> Duration {
        if self.is_calm { BUSY } else { BUSY + self.swarm.limits.recovery() + SECOND }
    }
}

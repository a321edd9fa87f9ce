//! A simulated client. It runs its planned calls, checks that calls succeed again after the faults, and
//! finally checks for leaks.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, poll_immediate};
use gorums::testing::catalog::{CallKind, ConfigurationSetting, ServerSetting};
use gorums::testing::sim::{self, Host};
use gorums::{Configuration, NodeError, NodeErrorKind, NodeState, QuorumError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::caller::RunningCall;
use crate::nested::{Pong, ProbeClient, ProbeNodeClient, ProbeServer};
use crate::oracle::{LIMIT_IGNORED, STUCK, is_exhausted};
use crate::plan::{BUSY, Feature, Route, limits};
use crate::record::{Miss, Probe, Scenario, parse_stream_name};
use crate::{MS, SECOND, builders};

/// The order key for probes. Planned calls never use it.
const PROBE_KEY: u8 = 7;
/// A timeout longer than all of a plan's handlers combined. Anything that is still waiting after this long is
/// stuck.
pub const STUCK_TIMEOUT: Duration = Duration::from_mins(15);
/// How long a configuration's tasks may take to exit after the drain timeout.
const CLOSING: Duration = Duration::from_millis(200);
/// How long after a call's deadline a miss may be counted. If a call succeeds but one node never replies,
/// that node's miss is counted 2 s after the deadline, or slightly later.
const COUNTING_AFTER_DEADLINE: Duration = Duration::from_secs(3);
/// The maximum time until a miss is counted, given that planned calls have timeouts of at most 5 s.
const COUNTING: Duration = Duration::from_secs(5).saturating_add(COUNTING_AFTER_DEADLINE);
const MISSED_NOTIFICATION: &str = "the last connection is heard of";

struct Client {
    scenario: Arc<Scenario>,
    index: usize,
    nodes: Configuration,
}

pub async fn run(host: &Host, scenario: &Arc<Scenario>, index: usize) -> sim::Result {
    let mut builder = builders::configuration(host, &scenario.plan);
    if scenario.plan.swarm.has(Feature::CallsBack) {
        builder = builder.serve_callbacks(ProbeServer::new(Pong));
    }
    limits::count(&ConfigurationSetting::of(&builder));
    let client = Client { scenario: scenario.clone(), index, nodes: builder.connect_lazy()? };

    let is_at_rest = tokio::select! {
        biased;
        never = client.watch_missed() => match never {},
        never = client.watch_connections() => match never {},
        is_at_rest = client.work() => is_at_rest,
    };

    if is_at_rest {
        client.check_nothing_is_left().await;
    }
    Ok(())
}

impl Client {
    /// Runs the program and the probes, and waits for all resulting work to finish. Returns `false` if
    /// something is stuck.
    async fn work(&self) -> bool {
        let probing = async {
            if self.scenario.plan.is_calm {
                self.probe_independence().await;
            } else {
                self.probe_progress().await;
            }
        };
        let (Ok(ended), ()) = join(timeout(STUCK_TIMEOUT, self.run_program()), probing).await else {
            self.violation(STUCK, "its calls have not ended");
            return false;
        };

        if !self.all_nodes_answer().await {
            return false;
        }
        self.probe_stream_limit().await;

        let have_ended = self.handlers_end().await;
        sleep_until((ended + COUNTING).max(sim::elapsed() + COUNTING_AFTER_DEADLINE)).await;
        have_ended
    }

    /// Runs the program, and returns the time at which its last call ended.
    async fn run_program(&self) -> Duration {
        let mut background = JoinSet::new();
        for step in &self.scenario.plan.programs[self.index] {
            sleep(step.pause).await;
            let mut awaited = JoinSet::new();
            for number in step.calls.clone() {
                let calling =
                    RunningCall { scenario: self.scenario.clone(), nodes: self.nodes.clone(), number };
                let mut running = Box::pin(tokio::task::unconstrained(calling.run()));
                // Poll the call immediately, so that calls start in program order.
                if poll_immediate(&mut running).await.is_none() {
                    if step.waits { &mut awaited } else { &mut background }.spawn(running);
                }
            }

            // Limit the wait, so that a call to a faulty node cannot stall the program until the faults are
            // over.
            let _ = timeout(SECOND, async { while awaited.join_next().await.is_some() {} }).await;
            background.spawn(async move { drop(awaited.join_all().await) });
        }
        background.join_all().await;

        // `each` functions keep running in tasks, and slower nodes still receive the rest of an upload.
        let outlives_caller = |kind: &CallKind| matches!(kind, CallKind::Each | CallKind::QuorumUpload);
        let probes = usize::from(
            sim::elapsed() <= self.scenario.plan.healed() + self.scenario.plan.swarm.limits.recovery(),
        );
        if !self.scenario.plan.swarm.kinds.iter().any(outlives_caller) && self.nodes.pending() > probes {
            self.violation("G4 entries end with their calls", &format!("{} are left", self.nodes.pending()));
        }

        sim::elapsed()
    }

    /// Samples the `missed` counters frequently, so that the oracle knows when they increase.
    async fn watch_missed(&self) -> Infallible {
        loop {
            sleep(if sim::elapsed() < BUSY + COUNTING { 250 * MS } else { SECOND }).await;
            self.scenario.record().read_missed(self.index, &self.nodes);
        }
    }

    /// Records every new-connection notification.
    async fn watch_connections(&self) -> Infallible {
        let mut connections = self.nodes.new_connections();
        while let Some(id) = connections.next().await {
            let made = self.nodes.node(id).unwrap().stats().connections;
            let before = self.scenario.record().notified_connections.insert((self.index, id.get()), made);
            sim::count("a new connection was heard of", before.is_some_and(|before| before < made).into());
            if self.scenario.plan.swarm.has(Feature::SlowReaders) {
                sleep(200 * MS).await;
            }
        }

        self.violation(MISSED_NOTIFICATION, "the notices have ended");
        std::future::pending().await
    }

    /// Runs a probe. A failure violates `rule`, unless the oracle finds a limit that explains it.
    async fn probe<T>(
        &self,
        rule: &'static str,
        call: impl Future<Output = Result<T, QuorumError>>,
    ) -> Option<T> {
        let started = sim::elapsed();
        let result = call.await;
        self.record_probe(rule, started, result.as_ref().err().map_or(&[][..], QuorumError::nodes));
        result.ok()
    }

    fn record_probe(&self, rule: &'static str, started: Duration, errors: &[NodeError]) {
        let probe =
            Probe { client: self.index, rule, time: started..=sim::elapsed(), errors: errors.to_vec() };
        self.scenario.record().probes.push(probe);
    }

    /// Checks G2: calls with a different order key are answered promptly, regardless of what the planned
    /// calls do.
    async fn probe_independence(&self) {
        while sim::elapsed() < BUSY {
            let ping = self.nodes.ping(()).order_key(PROBE_KEY).timeout(SECOND);
            self.probe("G2 other order keys go on", ping.all()).await;
            sleep(200 * MS).await;
        }
    }

    /// Checks G2 and G7: while a minority is cut off, the client detects it and the majority makes progress.
    /// After the network heals, all nodes are reachable again.
    async fn probe_progress(&self) {
        let plan = &self.scenario.plan;
        let limits = &plan.swarm.limits;

        sleep_until(BUSY + MS).await;
        let ping =
            || self.nodes.ping(()).order_key(PROBE_KEY).wait_for_ready(true).timeout(limits.recovery());
        let progress =
            self.probe("G2 a healthy quorum makes progress", ping().majority().with_stragglers()).await;

        sleep_until(BUSY + limits.client_detection() + 200 * MS).await;
        // Check only servers with lean frames, because the others may restrict pings. Detecting their failure
        // relies on TCP keepalive, which is not simulated.
        let direct =
            plan.minority.iter().filter(|node| plan.route(**node) == Route::Direct { lean_frames: true });
        for node in direct.map(|node| self.nodes.node(*node).unwrap()) {
            if matches!(node.state(), NodeState::Connected | NodeState::Lagging) {
                self.violation("G7 dead nodes are noticed", &format!("{node} is {:?}", node.state()));
            }
        }

        if let Some((_, stragglers)) = progress {
            let replies = stragglers.collect::<Vec<_>>().await;
            for error in replies.into_iter().filter_map(|reply| reply.result.err()) {
                // If the request was sent, it may not count as missed, because the node's reply can still
                // arrive in time.
                let time = sim::elapsed()..=sim::elapsed() + COUNTING;
                let miss = Miss { call: None, is_certain: !error.is_ambiguous(), time };
                let mut record = self.scenario.record();
                record.missed.entry((self.index, error.node().get())).or_default().probe_miss = Some(miss);
            }
        }

        sleep_until(plan.healed()).await;
        self.probe("G7 nodes are reached again", ping().all()).await;
    }

    /// Returns whether every node answers a probe on every order key that this client used, which shows that
    /// the earlier requests have drained. Probes that are rejected by a limit or by admission control are
    /// retried.
    async fn all_nodes_answer(&self) -> bool {
        let own_calls = self.scenario.plan.calls.iter().filter(|call| call.client == self.index);
        let until = sim::elapsed() + STUCK_TIMEOUT;
        let is_refused =
            |error: &NodeError| is_exhausted(error) || matches!(error.kind(), NodeErrorKind::Overloaded);

        for key in own_calls.map(|call| call.options.order_key).collect::<BTreeSet<_>>() {
            for node in &self.nodes {
                let stream = loop {
                    let ping = ProbeNodeClient::ping(node, ()).order_key(key).wait_for_ready(true);
                    let started = sim::elapsed();
                    let result = ping.timeout(STUCK_TIMEOUT).await;
                    self.record_probe(STUCK, started, result.clone().err().as_slice());

                    match result {
                        Ok(stream) => break parse_stream_name(&stream),
                        Err(error) if is_refused(&error) && sim::elapsed() < until => sleep(SECOND).await,
                        Err(error) => {
                            self.violation(STUCK, &format!("with order key {key}, {error:#}"));
                            return false;
                        }
                    }
                };
                self.scenario.record().last_streams.insert((self.index, key, node.id().get()), stream);
            }
        }
        true
    }

    /// Checks that an order key beyond `max_streams` is rejected instead of hanging, and that the other keys
    /// keep working.
    async fn probe_stream_limit(&self) {
        let plan = &self.scenario.plan;
        let is_limited = plan.is_steady() && plan.swarm.limits.servers_have(ServerSetting::MaxStreams);
        let Some(node) = plan.nodes().find(|node| is_limited && !plan.route(*node).hides_addresses()) else {
            return;
        };

        let ping = async |key| {
            let ping = ProbeNodeClient::ping(self.nodes.node(node).unwrap(), ()).order_key(key);
            let started = sim::elapsed();
            let error = ping.wait_for_ready(false).timeout(STUCK_TIMEOUT).await.err();
            self.record_probe(STUCK, started, &[]);
            error.filter(|error| !is_exhausted(error))
        };

        for key in PROBE_KEY..PROBE_KEY + builders::STREAMS {
            let Some(error) = ping(key).await else { continue };
            sim::reached("an order key was refused");

            let on_main_stream = ping(0).await;
            if !matches!(error.kind(), NodeErrorKind::Unavailable) || on_main_stream.is_some() {
                self.violation(
                    STUCK,
                    &format!("beyond `max_streams`: {error:#}, and then {on_main_stream:?}"),
                );
            }
            return;
        }

        self.violation(LIMIT_IGNORED, "it has more streams than `max_streams`");
    }

    /// Waits for the handlers of this client's calls to finish. Returns `false` if they are stuck.
    async fn handlers_end(&self) -> bool {
        let plan = &self.scenario.plan;
        let is_busy = || {
            let is_own = |call: usize| plan.calls[call].client == self.index;
            self.scenario.record().runs.iter().any(|run| run.ended.is_none() && is_own(run.call))
        };

        let start = Instant::now();
        while (is_busy() || self.nodes.pending() > 0) && start.elapsed() < STUCK_TIMEOUT {
            sleep(SECOND).await;
        }

        if is_busy() {
            self.violation(STUCK, "handlers of its calls have not ended");
            return false;
        }
        true
    }

    /// Checks that nothing has leaked, and that the configuration closes in bounded time (G4, G6 and I7).
    async fn check_nothing_is_left(&self) {
        let plan = &self.scenario.plan;
        self.scenario.record().read_missed(self.index, &self.nodes);

        for node in &self.nodes {
            let id = node.id().get();
            let stats = node.stats();
            if stats.pending > 0 || stats.queue.queued > 0 || stats.queue.queued_bytes > 0 {
                self.violation("G4 nothing is left", &format!("node {id} has {stats:?}"));
            }
            self.scenario.record().missed.entry((self.index, id)).or_default().is_final = true;

            let notified = self.scenario.record().notified_connections.get(&(self.index, id)).copied();
            if node.is_connected() && notified != Some(stats.connections) {
                self.violation(
                    MISSED_NOTIFICATION,
                    &format!("{notified:?} for node {id}, which has {stats:?}"),
                );
            }

            sim::count("a node was connected to again", (stats.connections > 1).into());
            sim::count("a node missed a write", (stats.missed > 1).into());
            sim::count("a reply came late", (stats.late_replies > 0).into());
            sim::count("a one-way message was dropped", (stats.queue.dropped > 0).into());
            sim::count("a mounted node was called", (plan.route(id) == Route::Mounted).into());
            sim::count("a node was called through a proxy", (plan.route(id) == Route::Proxied).into());
        }

        let start = Instant::now();
        self.nodes.close().await;
        if start.elapsed() > plan.swarm.limits.drain_timeout + CLOSING {
            self.violation("I7 closing is bounded", &format!("it took {:?}", start.elapsed()));
        }

        sleep(SECOND).await;
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        if tasks > 0 {
            self.violation("I7 closing joins all tasks", &format!("{tasks} are left"));
        }
    }

    fn violation(&self, rule: &'static str, how: &str) {
        self.scenario.violation(rule, format_args!("client{}: {how}", self.index));
    }
}

pub async fn sleep_until(time: Duration) {
    sleep(time.saturating_sub(sim::elapsed())).await;
}

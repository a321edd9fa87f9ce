//! A client runs its program, checks that calls go on after the faults, and looks for what is left at the end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::poll_immediate;
use gorums::testing::catalog::CallKind;
use gorums::testing::sim::{self, Host};
use gorums::{Configuration, NodeState};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::caller::Calling;
use crate::oracle::STUCK;
use crate::plan::{BUSY, Feature, Route};
use crate::record::Scene;
use crate::service::{Pong, ProbeClient, ProbeNodeClient, ProbeServer};
use crate::{MS, SECOND, hosts};

/// The order key of the probes. No call of a plan has it.
const PROBE_KEY: u8 = 7;
/// All handlers of a plan together need less time than this, so whatever still waits then is stuck.
pub const PATIENCE: Duration = Duration::from_secs(900);
/// The drain timeout of a configuration, and some time for its tasks to end.
const CLOSING: Duration = Duration::from_millis(1_200);
/// A node that never answers a successful call is counted as missing it 2 s after the deadline, which is at most 5 s away.
const COUNTING: Duration = Duration::from_secs(8);

struct Client {
    scene: Arc<Scene>,
    index: usize,
    nodes: Configuration,
}

pub async fn run(host: &Host, scene: &Arc<Scene>, index: usize) -> sim::Result {
    let mut builder = hosts::configuration(host, &scene.plan);
    if scene.plan.swarm.has(Feature::CallsBack) {
        builder = builder.serve_callbacks(ProbeServer::new(Pong));
    }
    let client = Client { scene: scene.clone(), index, nodes: builder.connect_lazy()? };
    let probing = async {
        if scene.plan.is_calm { client.probe_independence().await } else { client.probe_progress().await }
    };
    let (ended, missed_probes) =
        futures_util::future::join(timeout(PATIENCE, client.run_program()), probing).await;
    if ended.is_err() {
        client.violation(STUCK, "its calls have not ended");
        return Ok(());
    }
    if client.all_nodes_answer().await {
        client.check_nothing_is_left(missed_probes).await;
    }
    Ok(())
}

impl Client {
    async fn run_program(&self) {
        let mut background = JoinSet::new();
        for step in &self.scene.plan.programs[self.index] {
            sleep(step.pause).await;
            let mut awaited = JoinSet::new();
            for number in step.calls.clone() {
                let calling = Calling { scene: self.scene.clone(), nodes: self.nodes.clone(), number };
                let mut running = Box::pin(tokio::task::unconstrained(calling.run()));
                // Started here and now, so that the order of the calls is that of the program.
                if poll_immediate(&mut running).await.is_none() {
                    if step.waits { &mut awaited } else { &mut background }.spawn(running);
                }
            }
            // A call that waits for a broken node must not hold the program up until the faults are over.
            let _ = timeout(SECOND, async { while awaited.join_next().await.is_some() {} }).await;
            background.spawn(async move { drop(awaited.join_all().await) });
        }
        background.join_all().await;
        // The functions of `each` go on in tasks, and slower nodes still get the rest of an upload.
        let outlives_caller = |kind: &CallKind| matches!(kind, CallKind::Each | CallKind::QuorumUpload);
        let probes =
            usize::from(sim::elapsed() <= self.scene.plan.healed() + self.scene.plan.swarm.limits.recovery());
        if !self.scene.plan.swarm.kinds.iter().any(outlives_caller) && self.nodes.pending() > probes {
            self.violation("G4 entries end with their calls", &format!("{} are left", self.nodes.pending()));
        }
    }

    /// G2: whatever the calls of the plan do, calls with another order key are answered at once.
    async fn probe_independence(&self) -> u64 {
        while sim::elapsed() < BUSY {
            if let Err(error) = self.nodes.ping(()).order_key(PROBE_KEY).timeout(SECOND).all().await {
                self.violation("G2 other order keys go on", &format!("{error:#}"));
                break;
            }
            sleep(200 * MS).await;
        }
        0
    }

    /// G2 and G7: while a minority is cut off, it is noticed and the others make progress. Afterwards it is reached again.
    /// Returns how many successful probes the minority has missed.
    async fn probe_progress(&self) -> u64 {
        let (plan, limits) = (&self.scene.plan, self.scene.plan.swarm.limits);
        sleep_until(BUSY + MS).await;
        let probe =
            || self.nodes.ping(()).order_key(PROBE_KEY).wait_for_ready(true).timeout(limits.recovery());
        let progress = probe().majority().await;
        if let Err(error) = &progress {
            self.violation("G2 a healthy quorum makes progress", &format!("{error:#}"));
        }
        sleep_until(BUSY + limits.detection() + 200 * MS).await;
        // A server without lean frames may be one that allows few pings. There TCP's keepalive notices the loss, which the simulation lacks.
        let direct =
            plan.minority.iter().filter(|node| plan.route(**node) == Route::Direct { lean_frames: true });
        for node in direct.map(|node| self.nodes.node(*node).unwrap()) {
            if matches!(node.state(), NodeState::Connected | NodeState::Lagging) {
                self.violation("G7 dead nodes are noticed", &format!("{node} is {:?}", node.state()));
            }
        }
        sleep_until(plan.healed()).await;
        if let Err(error) = probe().all().await {
            self.violation("G7 nodes are reached again", &format!("{error:#}"));
        }
        progress.is_ok().into()
    }

    /// Whether each node gets through the requests of each order key.
    async fn all_nodes_answer(&self) -> bool {
        let own = self.scene.plan.calls.iter().filter(|call| call.client == self.index);
        for key in own.map(|call| call.options.order_key).collect::<BTreeSet<_>>() {
            for node in &self.nodes {
                let probe = ProbeNodeClient::ping(node, ()).order_key(key).wait_for_ready(true);
                if let Err(error) = probe.timeout(PATIENCE).await {
                    self.violation(STUCK, &format!("with order key {key}, {error:#}"));
                    return false;
                }
            }
        }
        true
    }

    /// G4, G6 and I7.
    async fn check_nothing_is_left(&self, missed_probes: u64) {
        let plan = &self.scene.plan;
        let is_busy = || {
            let is_own = |call: usize| plan.calls[call].client == self.index;
            self.scene.record().runs.iter().any(|run| run.ended.is_none() && is_own(run.call))
        };
        let start = Instant::now();
        while (is_busy() || self.nodes.pending() > 0) && start.elapsed() < PATIENCE {
            sleep(SECOND).await;
        }
        if is_busy() {
            return self.violation(STUCK, "handlers of its calls have not ended");
        }
        sleep(COUNTING).await;
        for node in &self.nodes {
            let (id, stats) = (node.id().get(), node.stats());
            if stats.pending > 0 || stats.queue.queued > 0 || stats.queue.queued_bytes > 0 {
                self.violation("G4 nothing is left", &format!("node {id} has {stats:?}"));
            }
            let probes = if plan.minority.contains(&id) { missed_probes } else { 0 };
            self.scene.record().missed.insert((self.index, id), stats.missed.saturating_sub(probes));
            sim::count("a node was connected to again", (stats.connections > 1).into());
            sim::count("a node missed a write", (stats.missed > probes).into());
            sim::count("a reply came late", (stats.late_replies > 0).into());
            sim::count("a one-way message was dropped", (stats.queue.dropped > 0).into());
            sim::count("a mounted node was called", (plan.route(id) == Route::Mounted).into());
            sim::count("a node was called through a proxy", (plan.route(id) == Route::Proxied).into());
        }
        let start = Instant::now();
        self.nodes.close().await;
        if start.elapsed() > CLOSING {
            self.violation("I7 closing is bounded", &format!("it took {:?}", start.elapsed()));
        }
        sleep(SECOND).await;
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        if tasks > 0 {
            self.violation("I7 closing joins all tasks", &format!("{tasks} are left"));
        }
    }

    fn violation(&self, rule: &'static str, how: &str) {
        self.scene.violation(rule, format_args!("client{}: {how}", self.index));
    }
}

pub async fn sleep_until(time: Duration) {
    sleep(time.saturating_sub(sim::elapsed())).await;
}

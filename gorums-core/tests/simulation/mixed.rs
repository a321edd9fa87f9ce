//! The main simulation, which runs a random subset of the API under a random subset of faults.
//!
//! It checks G1 to G10, that streams are complete, that missed writes are counted, that calls make progress
//! with a minority cut off, and that nothing leaks.

use std::sync::Arc;
use std::time::Duration;

use gorums::ServerStats;
use gorums::testing::Traffic;
use gorums::testing::catalog::{CallKind, CallOption};
use gorums::testing::sim::{self, FaultKind, Host, Nemesis, Sim, Simulation};
use tokio::time::sleep;

use crate::client::{self, STUCK_TIMEOUT, sleep_until};
use crate::draw::{millis, number, one_of};
use crate::hosts::{self, NodeHosts};
use crate::messages::Codec;
use crate::plan::limits::{self, Drawn};
use crate::plan::{BUSY, Feature, NODE_KEYS, Plan, Route};
use crate::record::Scenario;
use crate::verdict::Reach;
use crate::{SECOND, oracle, plain};

/// The rare states in which the guarantees are put to the test. A sweep must reach all of them, or passing
/// would prove nothing.
const RARE_STATES: &[&str] = &[
    "a node replied",
    "a handler said no",
    "a handler panicked",
    "a handler returned on cancellation",
    "a handler waited for its reader",
    "a parallel handler was overtaken",
    "a handler learned of a cancellation",
    "a node was unavailable",
    "a connection was lost",
    "a deadline passed",
    "a node was not waited for",
    "a queue was full",
    "a message was too long",
    "a mailbox overran",
    "a call was dropped",
    "a caller stalled",
    "a request was repeated",
    "a request that failed was handled",
    "a call failed over",
    "a failover had wait_for_ready",
    "a failover made another round",
    "a staged call made another round",
    "a hint was followed",
    "a hint was of no use",
    "a straggler was read",
    "a stream ended cleanly",
    "an upload was cut off",
    "a node got its own chunk",
    "an uncancellable request ran after its call had failed",
    "an uncancellable request ran after its call was dropped",
    "an uncancellable request was resent after its call had ended",
    "a nested call succeeded: Ping",
    "a nested call succeeded: Relay",
    "a nested call succeeded: Peers",
    "a method had all of its handlers",
    "a peer was over its limit",
    "a stream was over its limit",
    "an order key was refused",
    "an interceptor refused a one-way message",
    "a request had to be counted as missed",
    "a multicast was missed",
    "a call back succeeded",
    "a node was connected to again",
    "a new connection was heard of",
    "a node missed a write",
    "a reply came late",
    "a one-way message was dropped",
    "a mounted node was called",
    "a node was called through a proxy",
    "a GOAWAY was sent",
    "a server shut down",
    "addresses were swapped",
    "bad input was sent",
    "an error arrived typed",
    "a plain call succeeded: Get",
    "a plain call succeeded: Tell",
    "a plain call succeeded: List",
    "a plain call succeeded: Store",
    "a plain caller got a typed error",
    "a plain handler learned of a cancellation",
];

fn simulation() -> Simulation {
    Simulation::new().time_limit(4 * STUCK_TIMEOUT)
}

#[test]
fn guarantees_hold_under_random_faults() {
    let report = simulation().seeds(4).run(script);

    let kinds = CallKind::ALL.iter().map(|kind| format!("{kind:?}"));
    let options = CallOption::ALL.iter().map(|option| format!("{option:?}"));
    let codecs = Codec::ALL.iter().map(|codec| format!("{codec:?}"));
    let mut states = [Drawn::Freely, Drawn::WithPlan].map(limits::states).concat();
    states.extend(RARE_STATES.iter().map(ToString::to_string).chain(kinds).chain(options).chain(codecs));
    Reach { from_seeds: 300, states: &states, at_least: 10, rules: oracle::RULES }.check(&report);
}

#[test]
#[ignore = "slow: takes seconds"]
fn same_seed_reproduces_the_same_run() {
    simulation().seeds(3).check_repeats().run(script);
}

async fn script(sim: Sim) {
    let scenario = Scenario::new(Plan::draw());
    let plan = &scenario.plan;
    sim::note(format_args!("calm: {}, {:?}, {:?}", plan.is_calm, plan.routes, plan.swarm));
    sim::reached(&format!("{:?}", plan.swarm.codec));

    let nodes: Vec<_> = plan.nodes().map(|id| NodeHosts::start(&sim, &scenario, id)).collect();
    let clients: Vec<_> = (0..plan.programs.len())
        .map(|index| {
            let scenario = scenario.clone();
            sim.client(format!("client{index}"), async move |host| client::run(&host, &scenario, index).await)
        })
        .collect();
    if plan.swarm.has(Feature::BadInput) {
        let scenario = scenario.clone();
        sim.client("vandal", async move |host| hosts::send_bad_input(&host, &scenario).await);
    }
    if plan.plain_calls() > 0 {
        let scenario = scenario.clone();
        sim.client("tonic", async move |host| plain::run(&host, &scenario).await);
    }

    if !plan.is_calm {
        inject_faults(&sim, &scenario, &nodes, &clients).await;
    }
    sim.join_clients().await;

    check_servers_are_idle(&scenario, &nodes).await;
    oracle::judge(plan, &mut scenario.record());
    let verdict = std::mem::take(&mut scenario.record().verdict);
    verdict.deliver(&sim);
}

/// Injects random faults, then cuts off only a minority, and finally heals the network.
async fn inject_faults(sim: &Sim, scenario: &Arc<Scenario>, nodes: &[NodeHosts], clients: &[Host]) {
    let plan = &scenario.plan;
    if plan.swarm.has(Feature::SlowLink) {
        let slow = one_of(nodes);
        let traffic =
            Traffic::Link { delay: millis(0..=40), bits_per_second: one_of(&[1, 8, 40]) * 1_000_000 };
        for client in clients {
            sim.set_traffic(client, slow.all().last().unwrap(), traffic);
        }
    }

    sim.nemesis(nemesis(sim, scenario, nodes)).await;
    sim.heal();
    for node in nodes {
        node.all().for_each(Host::start);
    }

    // Let the peers' send buffers fill up, as they would over TCP to a dead host. A link that discarded bytes
    // would keep accepting them, which would make the host look alive.
    for dead in plan.minority.iter().flat_map(|node| nodes[*node as usize - 1].all()) {
        for peer in sim.hosts().iter().filter(|peer| *peer != dead) {
            sim.set_traffic(peer, dead, Traffic::StopReading);
            sim.set_traffic(dead, peer, Traffic::Drop);
        }
    }

    sleep_until(plan.healed()).await;
    sim.heal();
}

fn nemesis(sim: &Sim, scenario: &Arc<Scenario>, nodes: &[NodeHosts]) -> Nemesis {
    let swarm = &scenario.plan.swarm;
    // Client hosts are not targeted, so that the oracle knows when their calls must end. Their links can
    // still fail.
    let mut nemesis = Nemesis::during(BUSY).among(nodes.iter().flat_map(NodeHosts::all));
    if number(0..=3) == 0 {
        nemesis = nemesis.only([FaultKind::Delay]);
    }

    let index = |host: &Host| host.id().get() as usize - 1;
    if swarm.has(Feature::SlowDisk) {
        let scenario = scenario.clone();
        let extra = millis(20..=600);
        nemesis = nemesis.custom("a slow disk", async move |host, lasts| {
            scenario.record().slow_disks.insert(host.id().get(), extra);
            sleep(lasts).await;
            scenario.record().slow_disks.remove(&host.id().get());
        });
    }
    if swarm.has(Feature::GoAway) {
        let nodes = nodes.to_vec();
        nemesis =
            nemesis.custom("GOAWAY", async move |host, _| nodes[index(&host)].http2.go_away.notify_waiters());
    }
    if swarm.has(Feature::Shutdown) {
        let nodes = nodes.to_vec();
        nemesis = nemesis
            .custom("a shutdown", async move |host, lasts| shut_down(&nodes[index(&host)], lasts).await);
    }
    if swarm.has(Feature::SwappedAddresses) {
        let sim = sim.clone();
        let nodes = nodes.to_vec();
        nemesis = nemesis.custom("swapped addresses", async move |host, lasts| {
            swap_addresses(&sim, [&host, &nodes[(index(&host) + 1) % nodes.len()].node], lasts).await;
        });
    }

    nemesis
}

/// Shuts a server down gracefully and restarts it after `lasts`, even if the shutdown has not finished.
async fn shut_down(node: &NodeHosts, lasts: Duration) {
    let server = node.server.borrow().clone();
    if let Some(server) = server.filter(|_| node.node.is_up()) {
        node.node.spawn(async move {
            server.shutdown().await;
        });
        sim::reached("a server shut down");

        sleep(lasts).await;
        node.node.restart();
    }
}

async fn swap_addresses(sim: &Sim, [first, second]: [&Host; 2], lasts: Duration) {
    sim::reached("addresses were swapped");
    sim.redirect(first.name(), second);
    sim.redirect(second.name(), first);
    sim.hosts().iter().for_each(|other| sim.reset(first, other));
    sleep(lasts).await;

    sim.redirect(first.name(), first);
    sim.redirect(second.name(), second);
}

/// Checks G4: once the clients have exited, the servers retain no state for them.
async fn check_servers_are_idle(scenario: &Scenario, nodes: &[NodeHosts]) {
    // Keepalive closes streams that broke silently, and the idle timeout closes connections that have no
    // streams.
    let until = sim::elapsed() + scenario.plan.swarm.limits.detection() + 12 * SECOND;
    while let Some((node, stats)) = nodes.iter().find_map(|hosts| leftovers(&scenario.plan, hosts)) {
        if sim::elapsed() >= until {
            return scenario.violation("G4 nothing is left", format_args!("{node} has {stats:?}"));
        }
        sleep(SECOND / 2).await;
    }
}

/// Returns the server's host and statistics, or `None` if the server is idle.
fn leftovers<'a>(plan: &Plan, hosts: &'a NodeHosts) -> Option<(&'a Host, ServerStats)> {
    let stats = hosts.server.borrow().as_ref().unwrap().stats();
    let work = stats.handlers + stats.detached + stats.calls + stats.grpc_calls;

    // The nodes stay connected to one another, and a proxy may keep its connection.
    let is_idle = if plan.swarm.nodes_connect() {
        let keys = if plan.swarm.has(Feature::Members) { NODE_KEYS } else { 1 };
        work == 0 && stats.streams <= keys * plan.routes.len()
    } else if plan.route(hosts.node.id().get()) == Route::Proxied {
        work + stats.streams + stats.named_clients == 0
    } else {
        stats == ServerStats::default()
    };
    (!is_idle).then_some((&hosts.node, stats))
}

//! The protocol's structure, as the policy has learned it from the messages.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Hosts;
use crate::testing::sim::activity::Action;
use crate::testing::sim::explore::observer::{Call, Round};
use crate::testing::sim::explore::plan::{Milestone, Topic};
use crate::testing::sim::host::Host;
use crate::testing::sim::script::Sim;
use crate::testing::sim::trace::HostId;

/// Limits the preference for rare topics, so that the common ones still get faults.
const MAX_RARITY: f64 = 4.0;

#[derive(Default)]
pub(super) struct Topology {
    /// The hosts that existed when the exploration began.
    pub(super) hosts: Hosts,
    /// Those that are not clients.
    pub(super) servers: Hosts,
    /// Both copies of each node that has twins.
    pub(super) twins: Hosts,
    /// The number of nodes. Twins count as one.
    nodes: usize,
    /// The servers that have called another server, or have been called by one.
    pub(super) peers: Hosts,
    /// The servers that take part in rounds with several recipients.
    pub(super) replicas: Hosts,
    /// The server that most recently sent such a round. It is probably the leader, if there is one.
    pub(super) coordinator: Option<HostId>,
    topics: BTreeMap<Topic, TopicStats>,
    /// The number of the latest call that each server has received.
    pub(super) latest_calls: BTreeMap<HostId, usize>,
    /// When each server last had a reply delivered.
    last_replies: BTreeMap<HostId, Duration>,
    /// When each server last received a request with each topic.
    arrivals: BTreeMap<(HostId, Topic), Duration>,
}

#[derive(Default)]
struct TopicStats {
    rounds: u32,
    /// The recipients of all rounds that had several.
    audience: Hosts,
    /// How long the last handler took to reply.
    handler_time: Option<Duration>,
}

impl Topology {
    pub(super) fn new(sim: &Sim) -> Self {
        let ids = |hosts: Vec<Host>| hosts.iter().map(|host| host.id).collect();
        let twins: Hosts = sim.world.links.lock().twins().into_iter().flatten().collect();
        let nodes =
            sim.hosts_where(|host| host.is_node() && !twins.contains(&host.id)).len() + twins.len() / 2;
        let servers = ids(sim.hosts_where(|host| !host.is_client()));
        Self { hosts: ids(sim.hosts()), servers, twins, nodes, ..Self::default() }
    }

    pub(super) fn record_round(&mut self, round: &Round) {
        let stats = self.topics.entry(round.topic).or_default();
        stats.rounds += 1;

        let recipients = &round.recipients() & &self.servers;
        if self.servers.contains(&round.caller) && recipients.iter().any(|host| *host != round.caller) {
            self.peers.insert(round.caller);
            self.peers.extend(&recipients);
        }
        if recipients.len() > 1 {
            stats.audience.extend(&recipients);
            self.replicas.extend(recipients);
        }
        if !stats.audience.is_empty() && self.servers.contains(&round.caller) {
            self.coordinator = Some(round.caller);
        }
    }

    pub(super) fn record_call(&mut self, call: &Call, now: Duration) {
        match (call.milestone, &call.action) {
            (Milestone::RequestReceived, Action::Received(request)) => {
                self.arrivals.insert((call.server, call.topic), now);
                let latest = self.latest_calls.entry(call.server).or_default();
                *latest = request.call.max(*latest);
            }
            (Milestone::ReplySent, _) => {
                let arrived = self.arrivals.get(&(call.server, call.topic)).copied().unwrap_or(now);
                self.topics.entry(call.topic).or_default().handler_time = Some(now.saturating_sub(arrived));
            }
            (Milestone::ReplyReceived, _) => {
                self.last_replies.insert(call.server, now);
            }
            _ => {}
        }
    }

    /// Returns the servers that this round addresses, including those to which the caller has no connection
    /// right now. The set is empty if this topic only ever goes to one server at a time.
    pub(super) fn audience(&self, round: &Round) -> Hosts {
        let recipients = round.recipients();
        let audience = self.topics.get(&round.topic).into_iter().flat_map(|stats| &stats.audience);

        // A caller only talks to one of two twins, so the other one is not missing.
        let is_addressed = |host: &HostId| !self.twins.contains(host) || recipients.contains(host);
        audience.copied().filter(|host| *host != round.caller && is_addressed(host)).collect()
    }

    /// Returns how many of its `peers` a caller can do without, if it needs a majority. A node counts itself
    /// as a member.
    pub(super) fn minority(caller: &Host, peers: &Hosts) -> usize {
        (peers.len() + usize::from(caller.is_node())).saturating_sub(1) / 2
    }

    /// Returns how many nodes a protocol can usually do without. One that is tested with twins is Byzantine.
    pub(super) fn tolerated_failures(&self) -> usize {
        self.nodes.saturating_sub(1) / if self.twins.is_empty() { 2 } else { 3 }
    }

    /// Returns a factor of at least 1 that grows as the topic gets rarer. Elections and recovery use the rare
    /// topics.
    pub(super) fn rarity(&self, topic: Topic) -> f64 {
        let busiest = self.topics.values().map(|stats| stats.rounds).max().unwrap_or(1);
        let own = self.topics.get(&topic).map_or(1, |stats| stats.rounds.max(1));
        (f64::from(busiest) / f64::from(own)).sqrt().min(MAX_RARITY)
    }

    /// Returns `None` if the topic has never had a reply, as is the case for one-way messages.
    pub(super) fn handler_time(&self, topic: Topic) -> Option<Duration> {
        self.topics.get(&topic)?.handler_time
    }

    /// Returns the servers that have replied since `time`. If servers call one another with one-way messages,
    /// it returns those that have received one.
    pub(super) fn active_since(&self, time: Duration) -> Hosts {
        let replied = self.last_replies.iter().filter(|(_, at)| **at >= time).map(|(host, _)| *host);
        let replied: Hosts = replied.collect();
        if replied.len() > 1 {
            return replied;
        }

        let received = self.arrivals.iter().filter(|(_, at)| **at >= time).map(|((host, _), _)| *host);
        received.chain(replied).collect()
    }
}

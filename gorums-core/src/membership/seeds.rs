//! Discovers a view from a caller's seeds, on the first call and whenever the caller loses contact with the
//! members. Any reply may come from a node in another cluster.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tonic::Code;

use crate::configuration::{Configuration, QuorumTarget};
use crate::error::NodeError;
use crate::id::NodeId;
use crate::link::node::Node;
use crate::membership::lineage::Relation;
use crate::membership::messages::{VIEW, refused_by};
use crate::membership::view::{Nodes, View};
use crate::quorum::Successes;
use crate::quorum::function::NodeReply;
use crate::transport::TransportError;
use crate::util::alarm::earlier;
use crate::util::ordered::sort_by_key;

/// How long a caller waits for the remaining seeds once a majority has sent a view.
const WAIT_WITH_MAJORITY: Duration = Duration::from_millis(100);
/// How long a caller waits for the remaining seeds before a majority has sent a view.
const WAIT_WITHOUT_MAJORITY: Duration = Duration::from_secs(1);

/// The views received from the seeds.
#[derive(Default)]
pub(super) struct Offers {
    views: Vec<(NodeId, View)>,
    /// When to stop waiting for the other seeds.
    pub(super) until: Option<Instant>,
}

impl Offers {
    /// Records the view from one seed; `seeds` is the total number of seeds. Also limits the wait for the
    /// other seeds, so that most of the time until `deadline` is left for the call itself.
    pub(super) fn add(&mut self, node: NodeId, view: View, seeds: usize, deadline: Option<Instant>) {
        self.views.push((node, view));

        let now = Instant::now();
        let left = time_left(deadline, now);
        let has_majority = 2 * self.views.len() > seeds;
        let wait =
            if has_majority { WAIT_WITH_MAJORITY.min(left / 8) } else { WAIT_WITHOUT_MAJORITY.min(left / 2) };
        self.until = earlier(self.until, Some(now + wait));
    }

    /// Returns the newest view of the cluster that most seeds belong to, or the default view if no seed sent
    /// one.
    ///
    /// Fails if the seeds may belong to different clusters, and the caller has not specified which one it
    /// expects.
    pub(super) fn choose(mut self, seeds: &Configuration) -> Result<View, String> {
        let expected = seeds.cluster_id();
        sort_by_node(&mut self.views);
        if expected.is_some() && self.views.iter().any(|(_, view)| view.cluster_id() == expected) {
            self.views.retain(|(_, view)| view.cluster_id() == expected);
        }

        let views = || self.views.iter().map(|(_, view)| view);
        let count = |view: &View, relation| views().filter(|other| view.relation(other) == relation).count();
        if views().any(|view| count(view, Relation::Foreign) > 0) {
            let nodes =
                self.views.iter().map(|(node, view)| format!("node {node} belongs to {}", view.lineage()));
            let nodes = nodes.collect::<Vec<_>>().join(", ");
            return Err(format!(
                "the list of nodes mixes clusters: {nodes}; list nodes from one cluster only"
            ));
        }

        let rank = |view: &&View| (count(view, Relation::Same), view.epoch, view.cluster_id().is_some());
        let Some(view) = views().max_by_key(rank) else { return Ok(View::default()) };
        if expected.is_none() || view.cluster_id() != expected {
            self.check_silent(view, seeds)?;
        }
        Ok(view.clone())
    }

    /// Fails if at least half of the seeds have not replied and are listed in `view` under different
    /// addresses. In that case, the seeds that did reply may belong to another cluster. A seed whose id is
    /// not in the view is not counted, because it may simply have left.
    fn check_silent(&self, view: &View, seeds: &Configuration) -> Result<(), String> {
        let members = view.nodes();
        let is_elsewhere = |seed: &&Node| {
            self.views.iter().all(|(node, _)| *node != seed.id())
                && members.contains_key(&seed.id().get())
                && members.values().all(|address| address != seed.address())
        };
        let elsewhere: Vec<_> = seeds.iter().filter(is_elsewhere).map(Node::address).collect();
        if 2 * elsewhere.len() < seeds.len() {
            return Ok(());
        }

        Err(format!(
            "the nodes may belong to different clusters: those that answered belong to {}, which has no \
             member at {}; if that is the right cluster, list only its members' addresses",
            view.lineage(),
            elsewhere.join(", ")
        ))
    }
}

/// Returns the addresses where a non-member may be listening, in ascending order. These are seeds that are
/// not in the view, and member addresses at which the wrong server answered.
pub(super) fn addresses_to_probe<'a>(
    seeds: &'a Nodes,
    view: &View,
    failures: &'a [NodeError],
) -> Vec<&'a str> {
    let members = view.nodes();
    let mut addresses = Vec::new();
    let mut add = |address: &'a str| {
        if let Err(index) = addresses.binary_search(&address) {
            addresses.insert(index, address);
        }
    };

    for seed in seeds.values().filter(|seed| members.values().all(|member| member != *seed)) {
        add(seed);
    }
    for error in failures.iter().filter(|error| is_wrong_server(error)) {
        add(error.address());
    }
    addresses
}

/// Returns whether a different server answered at a member's address. That server may have replaced the
/// member.
fn is_wrong_server(error: &NodeError) -> bool {
    error.stream_status().is_some_and(|status| status.code() == Code::FailedPrecondition)
        || matches!(error.find_source(), Some(TransportError::WrongServer(_)))
        || error.find_source::<NodeError>().is_some_and(is_wrong_server)
}

/// Fetches the views of the servers at these addresses, regardless of their ids. The calls use the options of
/// `members`.
///
/// Any failed call can reach this function, but few do, so the future is boxed to keep the callers' futures
/// small.
pub(super) fn probe<'a>(
    members: &'a Configuration,
    addresses: &'a [&str],
    deadline: Option<Instant>,
) -> BoxFuture<'a, Successes<View>> {
    Box::pin(async move {
        let call = QuorumTarget::quorum_call(&members.with_seeds(addresses), &VIEW, ());
        let call = call.timeout(WAIT_WITHOUT_MAJORITY.min(time_left(deadline, Instant::now()) / 2));
        let mut replies = call.wait_for_ready(false).send();

        let mut views = Vec::new();
        while let Some(NodeReply { node, result }) = replies.next().await {
            if let Some(view) = result.map_or_else(|error| refused_by(&error), Some) {
                views.push((node, view));
            }
        }

        sort_by_node(&mut views);
        views
    })
}

fn sort_by_node(views: &mut [(NodeId, View)]) {
    sort_by_key(views, |(node, _)| *node);
}

pub(super) fn time_left(deadline: Option<Instant>, now: Instant) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(now))
}

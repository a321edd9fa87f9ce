//! Determines which cluster a list of nodes belongs to, for a client or a joining node.
//!
//! A client first asks all nodes in its list for their cluster id. When a majority has answered, it waits
//! another 250 ms for the others. From then on, it uses only that cluster. The client fails if the nodes
//! report different clusters. It also fails if at least half of the nodes do not respond and their addresses
//! differ from those the cluster reports. A node that is waiting to join has no cluster id yet, so the client
//! cannot tell if it is meant for another cluster.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use gorums::{ClusterId, Configuration, ErrorClass, Node, NodeError};
use tokio::time::{Instant, timeout_at};

use crate::cluster_id;
use crate::error::Error;
use crate::proto::{IdentifyRequest, IdentityNodeClient, Member};

const ADVICE: &str = "Correct the node list, or select a cluster with --cluster-id";

/// The result of asking the nodes for their cluster id.
#[derive(Clone, Debug)]
pub(crate) enum Finding {
    Cluster(ClusterId),
    /// None of the nodes that answered has a cluster id.
    NoId,
    /// The survey was inconclusive, but a retry may succeed.
    Undecided(Error),
    Failed(Error),
}

struct Answer {
    node: Node,
    cluster: Option<ClusterId>,
    members: HashMap<u32, Member>,
}

/// Asks all nodes for their cluster id, on behalf of a call that may take up to `timeout`. If any node has
/// answered, this stops waiting after half of `timeout`. Once a majority has answered, it waits at most
/// `grace` for the rest.
pub(crate) async fn survey(nodes: Configuration, timeout: Duration, grace: Duration) -> Finding {
    let deadline = Instant::now() + timeout;
    let mut end = Instant::now() + timeout / 2;
    let mut asked: FuturesUnordered<_> = nodes.iter().cloned().map(|node| ask(node, deadline)).collect();

    let mut answers = Vec::new();
    let mut failure = None;
    loop {
        let next = if answers.is_empty() {
            asked.next().await
        } else {
            timeout_at(end, asked.next()).await.ok().flatten()
        };
        match next {
            Some(Ok(answer)) => answers.push(answer),
            Some(Err(error)) => failure = Some(error),
            None => break,
        }
        if 2 * answers.len() > nodes.len() {
            end = end.min(Instant::now() + grace);
        }
    }

    if let Some(error) = mixed(&nodes, &answers) {
        return Finding::Failed(error);
    }
    match failure.filter(|_| answers.is_empty()) {
        Some(error) if error.class() == ErrorClass::Permanent => Finding::Failed(error.into()),
        Some(error) => Finding::Undecided(error.into()),
        None => judge(&nodes, &answers),
    }
}

async fn ask(node: Node, deadline: Instant) -> Result<Answer, NodeError> {
    let left = deadline.saturating_duration_since(Instant::now());
    let reply = node.identify_cluster(IdentifyRequest {}).timeout(left).await?;
    Ok(Answer { node, cluster: cluster_id::decode(&reply.cluster), members: reply.members })
}

fn name(node: &Node) -> String {
    format!("node {} ({})", node.id(), node.address())
}

fn mixed(nodes: &Configuration, answers: &[Answer]) -> Option<Error> {
    let mut clusters = nodes.iter().filter_map(|node| {
        let answered = answers.iter().find(|answer| answer.node == *node).and_then(|answer| answer.cluster);
        // If the node did not answer, use the cluster id from its handshake. gorums sends no requests to a
        // node whose handshake names a different cluster than the other nodes' handshakes.
        Some((name(node), answered.or_else(|| node.identity()?.cluster_id())?))
    });

    let (first, id) = clusters.next()?;
    let (other, other_id) = clusters.find(|(_, other)| *other != id)?;
    Some(Error::Invalid(format!(
        "the nodes belong to different clusters: {first} is in cluster {id}, but {other} is in cluster \
         {other_id}. {ADVICE}"
    )))
}

/// Decides which cluster the nodes belong to. The answers must not contain more than one cluster id.
fn judge(nodes: &Configuration, answers: &[Answer]) -> Finding {
    let identified = || answers.iter().filter_map(|answer| Some((answer, answer.cluster?)));
    let Some((first, id)) = identified().next() else {
        return Finding::NoId;
    };

    // The list may mix two clusters even though only one of them answered, so check that the other listed
    // nodes are members of the cluster that did.
    let members = &first.members;
    let is_stranger = |node: &&Node| {
        let answer = answers.iter().find(|answer| answer.node == **node);
        match members.get(&node.id().get()) {
            _ if answer.is_some_and(|answer| answer.cluster.is_some()) => false,
            Some(member) => member.address != node.address(),
            // A non-member does not count as foreign if it did not answer, because it may have left the
            // cluster, or if it reports no members, because it may be about to join.
            None => answer.is_some_and(|answer| !answer.members.is_empty()),
        }
    };

    let strangers: Vec<_> = nodes.iter().filter(is_stranger).map(name).collect();
    if 2 * strangers.len() < nodes.len() {
        return Finding::Cluster(id);
    }
    Finding::Undecided(Error::Invalid(format!(
        "the nodes may belong to different clusters: {} is in cluster {id}, which does not include {}. \
         {ADVICE}",
        name(&first.node),
        strangers.join(", ")
    )))
}

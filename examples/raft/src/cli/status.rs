//! The `status` and `health` commands.

use common::cli::Connection;
use common::diagnosis;
use common::output::{result, table};
use futures_util::future::join_all;
use raft::proto::{NodeStatus, PeerStatus};
use raft::{Client, Error};

use crate::cli::config::new_client;
use crate::cli::failure::Failure;

const NODE_COLUMNS: [&str; 10] =
    ["node", "address", "role", "term", "leader", "log", "committed", "applied", "in progress", "queued"];
const PEER_COLUMNS: [&str; 10] =
    ["node", "votes", "reachable", "last seen", "has", "lag", "queued", "dropped", "latency", ""];

/// The result of asking one node for its status.
struct Answer {
    id: u32,
    address: String,
    status: Result<NodeStatus, Error>,
}

/// Prints a table of the nodes, any problems, and a table of the leader's peers. Fails if no node is a
/// confirmed leader.
pub(crate) async fn print(client: &Client, connection: &Connection) -> Result<(), Failure> {
    let answers = query_cluster(client, connection).await?;

    let mut rows = vec![header_row(NODE_COLUMNS)];
    rows.extend(answers.iter().map(node_row));
    result(&table(&rows));

    for problem in problems(&answers, connection).await? {
        result(&problem);
    }

    let leaders = statuses(&answers).filter(|status| status.role == "leader");
    let Some(leader) = leaders.max_by_key(|status| status.term) else {
        result("no node that has answered leads");
        return Err(Failure::Unhealthy);
    };

    result("");
    result(&format!("as node {}, the leader, sees the others:", leader.node));
    let mut rows = vec![header_row(PEER_COLUMNS)];
    rows.extend(leader.peers.iter().map(|peer| peer_row(peer, leader.last_index)));
    result(&table(&rows));

    print_moved_peers(leader, &answers);
    confirmed_leader(&answers).map(drop)
}

/// Prints advice for each peer that the leader cannot reach, but that responded at a different address.
fn print_moved_peers(leader: &NodeStatus, answers: &[Answer]) {
    for PeerStatus { node, address: dialled, .. } in leader.peers.iter().filter(|peer| !peer.reachable) {
        let moved = answers
            .iter()
            .find(|answer| answer.id == *node && answer.address != *dialled && answer.status.is_ok());
        if let Some(Answer { address, .. }) = moved {
            result(&format!(
                "node {node} answers at {address}, but the leader dials {dialled}: run `raft member remove {node}`, \
                 `raft member add {node}={address}` and `raft member promote {node}`"
            ));
        }
    }
}

/// Prints the leader and its term. Fails if no node is a confirmed leader.
pub(crate) async fn health(client: &Client, connection: &Connection) -> Result<(), Failure> {
    let answers = query_cluster(client, connection).await?;
    let leader = confirmed_leader(&answers)?;
    result(&format!("node {} leads in term {}", leader.node, leader.term));
    Ok(())
}

fn confirmed_leader(answers: &[Answer]) -> Result<&NodeStatus, Failure> {
    statuses(answers).find(|status| status.confirmed).ok_or(Failure::Unhealthy)
}

/// Returns a line for each node that did not respond, each problem that a node reports, and any unfinished
/// voter change.
async fn problems(answers: &[Answer], connection: &Connection) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    let mut reachable = Vec::new();
    for Answer { id, address, status } in answers {
        match status {
            Ok(_) => reachable.push((*id, address.clone())),
            Err(error) => lines.push(format!("node {id}: {}", reason(error))),
        }
    }

    lines.extend(diagnosis::report(connection.options()?, reachable.clone(), connection.timeout).await);
    if let Ok(client) = new_client(&Connection { nodes: reachable, ..connection.clone() }) {
        lines.extend(client.unfinished_change().await.map(|change| change.to_string()));
    }
    Ok(lines)
}

/// Queries the listed nodes, and then any other members that they report. Fails if the nodes belong to
/// different clusters.
async fn query_cluster(client: &Client, connection: &Connection) -> Result<Vec<Answer>, Failure> {
    let mut answers = query_nodes(client).await;
    if answers.iter().any(|answer| answer.status.is_ok())
        && let Err(error @ Error::Invalid(_)) = client.cluster_id().await
    {
        return Err(Failure::Read(error));
    }

    let most_recent = statuses(&answers).max_by_key(|status| status.committed);
    let members = most_recent.map_or_default(|status| status.peers.clone());
    let unlisted = members.into_iter().filter(|member| answers.iter().all(|answer| answer.id != member.node));
    let nodes: Vec<_> = unlisted.map(|member| (member.node, member.address)).collect();

    if !nodes.is_empty() {
        let cluster_id = client.cluster_id().await.ok().flatten();
        // Creating the client fails if a learner was added with an invalid address. Ignore the error, because
        // the table of the leader's peers still shows that learner.
        if let Ok(others) = new_client(&Connection { nodes, cluster_id, ..connection.clone() }) {
            answers.extend(query_nodes(&others).await);
        }
    }
    Ok(answers)
}

/// Queries all of the client's nodes concurrently.
async fn query_nodes(client: &Client) -> Vec<Answer> {
    let queries = client.nodes().into_iter().map(|(id, address)| async move {
        let status = client.status(id).await;
        Answer { id, address, status }
    });
    join_all(queries).await
}

/// Returns the status of each node that responded.
fn statuses(answers: &[Answer]) -> impl Iterator<Item = &NodeStatus> {
    answers.iter().filter_map(|answer| answer.status.as_ref().ok())
}

fn reason(error: &Error) -> String {
    match error {
        Error::Call(error) => diagnosis::cause(error),
        error => error.to_string(),
    }
}

fn header_row(columns: [&str; 10]) -> Vec<String> {
    columns.map(str::to_owned).into()
}

fn node_row(answer: &Answer) -> Vec<String> {
    let Ok(status) = &answer.status else {
        let mut row = vec![answer.id.to_string(), answer.address.clone(), "?".to_owned()];
        row.resize(NODE_COLUMNS.len(), String::new());
        return row;
    };

    let role_suffix = if status.role == "leader" && !status.confirmed { " (unconfirmed)" } else { "" };
    vec![
        answer.id.to_string(),
        answer.address.clone(),
        format!("{}{role_suffix}", status.role),
        status.term.to_string(),
        status.leader.as_ref().map_or("-".to_owned(), |leader| leader.node.to_string()),
        format!("{}..{}", status.purged + 1, status.last_index),
        status.committed.to_string(),
        status.applied.to_string(),
        status.waiting.to_string(),
        status.queued.to_string(),
    ]
}

fn peer_row(peer: &PeerStatus, last_index: u64) -> Vec<String> {
    let or_dash = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
    let lag = peer.matched.map(|matched| last_index.saturating_sub(matched));
    vec![
        peer.node.to_string(),
        if peer.voter { "yes" } else { "no" }.to_owned(),
        if peer.reachable { "yes" } else { "no" }.to_owned(),
        peer.acknowledged_ms.map_or("-".to_owned(), |ms| format!("{ms} ms ago")),
        or_dash(peer.matched),
        or_dash(lag),
        peer.queued.to_string(),
        peer.dropped.to_string(),
        format!("{} us", peer.latency_us),
        String::new(),
    ]
}

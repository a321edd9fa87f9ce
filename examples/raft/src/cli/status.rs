//! The `status` and `health` commands.

use common::cli::Connection;
use futures_util::future::join_all;
use raft::proto::{NodeStatus, PeerStatus};
use raft::{Client, Error};

use crate::cli::config::new_client;
use crate::cli::failure::Failure;
use common::diagnosis;
use common::output::{result, table};

type Answer = (u32, String, Result<NodeStatus, Error>);

/// The result of asking one node for its status.

/// Prints a table of the nodes, any problems, and a table of the leader's peers.
pub(crate) async fn print(client: &Client, connection: &Connection) -> Result<(), Failure> {
    let asked = ask(client, connection).await?;
    let mut rows = vec![row([
        "node",
        "address",
        "role",
        "term",
        "leader",
        "log",
        "committed",
        "applied",
        "in progress",
        "queued",
    ])];
    for (id, address, status) in &asked {
        let unknown = || {
            let mut row = vec![id.to_string(), address.clone(), "?".to_owned()];
            row.resize(rows[0].len(), String::new());
            row
        };
        let row = status.as_ref().map_or_else(|_| unknown(), |status| node(*id, address, status));
        rows.push(row);
    }
    result(&table(&rows));

    for problem in problems(&asked, connection).await? {
        result(&problem);
    }

    let leader = asked.iter().filter_map(|(_, _, status)| status.as_ref().ok());
    let Some(leader) = leader.filter(|status| status.role == "leader").max_by_key(|status| status.term)
    else {
        result("no node that has answered leads");
        return Ok(());
    };

    result("");
    result(&format!("as node {}, the leader, sees the others:", leader.node));
    let mut rows = vec![row([
        "node",
        "votes",
        "reachable",
        "last seen",
        "has",
        "lag",
        "queued",
        "dropped",
        "latency",
        "",
    ])];
    rows.extend(leader.peers.iter().map(|peer| of_peer(peer, leader.last_index)));
    result(&table(&rows));

    for PeerStatus { node, address: dialled, .. } in leader.peers.iter().filter(|peer| !peer.reachable) {
        let answered =
            asked.iter().find(|(id, address, status)| id == node && address != dialled && status.is_ok());
        if let Some((_, address, _)) = answered {
            result(&format!(
                "node {node} answers at {address}, but the leader dials {dialled}: run `raft member remove {node}`, \
                 `raft member add {node}={address}` and `raft member promote {node}`"
            ));
        }
    }
    Ok(())
}

/// Prints the leader and its term. Fails if no node is a confirmed leader.
pub(crate) async fn health(client: &Client, connection: &Connection) -> Result<(), Failure> {
    let asked = ask(client, connection).await?;
    let leader =
        asked.iter().filter_map(|(_, _, status)| status.as_ref().ok()).find(|status| status.confirmed);
    let leader = leader.ok_or(Failure::Unhealthy)?;
    result(&format!("node {} leads in term {}", leader.node, leader.term));
    Ok(())
}

/// Returns a line for each node that did not respond, each problem that a node reports, and any unfinished
/// voter change.
async fn problems(asked: &[Answer], connection: &Connection) -> Result<Vec<String>, Failure> {
    let (mut lines, mut answered) = (Vec::new(), Vec::new());
    for (id, address, status) in asked {
        match status {
            Ok(_) => answered.push((*id, address.clone())),
            Err(error) => lines.push(format!("node {id}: {}", reason(error))),
        }
    }

    lines.extend(diagnosis::report(connection.options()?, answered.clone(), connection.timeout).await);
    if let Ok(client) = new_client(&Connection { nodes: answered, ..connection.clone() }) {
        lines.extend(client.unfinished_change().await.map(|change| change.to_string()));
    }
    Ok(lines)
}

/// Queries the listed nodes, and then any other members that they report. Fails if the nodes belong to
/// different clusters.
async fn ask(client: &Client, connection: &Connection) -> Result<Vec<Answer>, Failure> {
    let mut asked = ask_each(client).await;
    if asked.iter().any(|(.., status)| status.is_ok())
        && let Err(error @ Error::Invalid(_)) = client.cluster_id().await
    {
        return Err(Failure::Read(error));
    }

    let statuses = asked.iter().filter_map(|(.., status)| status.as_ref().ok());
    let members =
        statuses.max_by_key(|status| status.committed).map(|status| status.peers.clone()).unwrap_or_default();
    let unlisted = members.into_iter().filter(|member| asked.iter().all(|(id, ..)| *id != member.node));
    let nodes: Vec<_> = unlisted.map(|member| (member.node, member.address)).collect();

    if !nodes.is_empty() {
        let cluster_id = client.cluster_id().await.ok().flatten();
        // This fails if a learner was added with an invalid address. The leader's table still shows the learner.
        if let Ok(others) = new_client(&Connection { nodes, cluster_id, ..connection.clone() }) {
            asked.extend(ask_each(&others).await);
        }
    }
    Ok(asked)
}

/// Queries all of the client's nodes concurrently.
async fn ask_each(client: &Client) -> Vec<Answer> {
    let nodes = client.nodes().into_iter();
    join_all(nodes.map(|(id, address)| async move { (id, address, client.status(id).await) })).await
}

fn reason(error: &Error) -> String {
    match error {
        Error::Call(error) => diagnosis::cause(error),
        error => error.to_string(),
    }
}

fn row(cells: [&str; 10]) -> Vec<String> {
    cells.map(str::to_owned).into()
}

fn node(id: u32, address: &str, status: &NodeStatus) -> Vec<String> {
    let confirmed = if status.role == "leader" && !status.confirmed { " (unconfirmed)" } else { "" };
    vec![
        id.to_string(),
        address.to_owned(),
        format!("{}{confirmed}", status.role),
        status.term.to_string(),
        status.leader.as_ref().map_or("-".to_owned(), |leader| leader.node.to_string()),
        format!("{}..{}", status.purged + 1, status.last_index),
        status.committed.to_string(),
        status.applied.to_string(),
        status.waiting.to_string(),
        status.queued.to_string(),
    ]
}

fn of_peer(peer: &PeerStatus, last: u64) -> Vec<String> {
    let known = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
    vec![
        peer.node.to_string(),
        if peer.voter { "yes" } else { "no" }.to_owned(),
        if peer.reachable { "yes" } else { "no" }.to_owned(),
        peer.acknowledged_ms.map_or("-".to_owned(), |ms| format!("{ms} ms ago")),
        known(peer.matched),
        known(peer.matched.map(|matched| last.saturating_sub(matched))),
        peer.queued.to_string(),
        peer.dropped.to_string(),
        format!("{} us", peer.latency_us),
        String::new(),
    ]
}

//! The `get` and `status` commands.

use std::process::ExitCode;

use common::cli::Connection;
use common::diagnosis;
use common::output::result;
use tso::proto::TsoStatus;
use tso::{Client, Timestamp};

use crate::cli::args::new_client;
use crate::cli::failure::Failure;

/// Prints `count` timestamps, one per line, each followed by its physical and logical parts.
pub(crate) async fn get(connection: &Connection, count: u32) -> Result<ExitCode, Failure> {
    let client = new_client(connection)?;
    let stamps = client.get_batch(count).await?;

    for stamp in stamps.iter() {
        result(&format_timestamp(stamp));
    }

    client.close().await;
    Ok(ExitCode::SUCCESS)
}

fn format_timestamp(stamp: Timestamp) -> String {
    format!("{stamp}  {} ms + {}", stamp.physical(), stamp.logical())
}

/// Prints a line for each listed node, and for the leader if it is not listed. Fails if no node is serving,
/// or if the nodes belong to different clusters.
pub(crate) async fn status(connection: &Connection) -> Result<ExitCode, Failure> {
    let client = new_client(connection)?;
    let mut answered = Vec::new();
    let mut statuses = print_each(&client, connection, &mut answered).await?;

    let leader = statuses.iter().filter_map(|status| status.leader.clone()).max_by_key(|leader| leader.epoch);
    if let Some(leader) = leader.filter(|leader| connection.nodes.iter().all(|(id, _)| *id != leader.node)) {
        let nodes = vec![(leader.node, leader.address)];
        let cluster_id = client.cluster_id().await?;
        let leader_client = new_client(&Connection { nodes, cluster_id, ..connection.clone() })?;
        statuses.extend(print_each(&leader_client, connection, &mut answered).await?);
    }

    print_unfinished_change(answered, connection).await?;

    let serving = statuses.iter().any(|status| status.phase == "serving");
    if serving && let Err(error @ tso::Error::Invalid(_)) = client.cluster_id().await {
        return Err(error.into());
    }

    client.close().await;
    if serving { Ok(ExitCode::SUCCESS) } else { Err(Failure::Unhealthy) }
}

/// Prints the status and problems of each of the client's nodes, and returns the statuses. The nodes that
/// responded are added to `all_answered`.
async fn print_each(
    client: &Client,
    connection: &Connection,
    all_answered: &mut Vec<(u32, String)>,
) -> Result<Vec<TsoStatus>, Failure> {
    let mut statuses = Vec::new();
    let mut answered = Vec::new();
    for (id, address) in client.nodes() {
        let status = client.status(id).await;
        let description = match &status {
            Ok(status) => describe(status),
            Err(error) => format!("{error:#}"),
        };
        result(&format!("node {id}  {address}  {description}"));

        if let Ok(status) = status {
            answered.push((id, address));
            statuses.push(status);
        }
    }

    all_answered.extend(answered.clone());
    for problem in diagnosis::report(connection.options()?, answered, connection.timeout).await {
        result(&problem);
    }
    Ok(statuses)
}

async fn print_unfinished_change(nodes: Vec<(u32, String)>, connection: &Connection) -> Result<(), Failure> {
    let builder =
        raft::Client::builder().nodes(nodes).timeout(connection.timeout).connections(connection.options()?);
    // Building the client fails if no node responded.
    if let Ok(client) = builder.build()
        && let Some(change) = client.unfinished_change().await
    {
        result(&change.to_string());
    }
    Ok(())
}

fn describe(status: &TsoStatus) -> String {
    match status.phase.as_str() {
        "serving" => {
            let next = Timestamp::from_raw(status.next);
            let left = Timestamp::from_raw(status.end).physical().saturating_sub(next.physical());
            format!(
                "serving in term {}, next {}; granted {left} ms ahead",
                status.epoch,
                format_timestamp(next)
            )
        }
        "behind" => format!("leads, and refuses calls: {}", status.reason),
        "poisoned" => format!("stopped for good: {}", status.reason),
        _ => status.leader.as_ref().map_or("idle".to_owned(), |leader| {
            format!("idle; node {} leads in term {}", leader.node, leader.epoch)
        }),
    }
}

//! The `local` command, which runs three nodes on this machine and shows what a client sees as leaders are
//! killed.

use std::process::ExitCode;
use std::time::Duration;

use common::options::node_list;
use common::output::{notice, result};
use common::terminate;
use tokio::time::{Instant, interval, sleep, sleep_until};
use tso::Client;

use crate::cli::args::LocalOptions;
use crate::cli::failure::Failure;
use crate::cli::processes::Processes;

const SECOND: Duration = Duration::from_secs(1);

/// Runs the demo until `--duration` has passed or the user presses Ctrl-C.
pub(crate) async fn run(options: LocalOptions) -> Result<ExitCode, Failure> {
    let requested = terminate::requested().map_err(Failure::Runtime)?;
    tokio::pin!(requested);
    let mut processes = tokio::select! {
        started = Processes::start(3, &[]) => started?,
        () = &mut requested => return Ok(ExitCode::SUCCESS),
    };

    let nodes = node_list(processes.nodes.iter().cloned());
    result(&format!("three nodes; from another terminal: tso --nodes {nodes} get 3"));
    let client = Client::builder().nodes(processes.nodes.clone()).timeout(10 * SECOND).build()?;

    let begun = Instant::now();
    let end = options.duration.map(|duration| begun + duration);
    let mut kills = interval(options.kill_every);
    // The first tick completes immediately.
    kills.tick().await;

    let (mut last, mut dead, mut got) = (Instant::now(), None, 0_u64);
    // Kill a leader only after it has served. Otherwise, frequent kills could leave no timestamps to show.
    let mut has_served = false;

    loop {
        let ended = async {
            match end {
                Some(end) => sleep_until(end).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = &mut requested => break,
            () = ended => break,
            _ = kills.tick() => {
                if let Some(dead) = dead.take() {
                    tokio::select! {
                        spawned = processes.spawn(dead) => drop(spawned?),
                        () = &mut requested => break,
                    }
                    result(&format!("{:>5.1} s  node {dead} is back", begun.elapsed().as_secs_f64()));
                }
                if has_served && let Some(leader) = leader(&client).await {
                    processes.kill(leader).await?;
                    result(&format!("{:>5.1} s  killed node {leader}, the leader", begun.elapsed().as_secs_f64()));
                    (dead, has_served, last) = (Some(leader), false, Instant::now());
                }
            }
            stamp = client.get_batch(1) => {
                match stamp {
                    Ok(stamps) => {
                        let late = last.elapsed();
                        let after = if late > 2 * SECOND { format!(", after {late:.1?} without") } else { String::new() };
                        let (first, epoch) = (stamps.first(), stamps.epoch());
                        result(&format!("{:>5.1} s  {first} of term {epoch}{after}", begun.elapsed().as_secs_f64()));
                        last = Instant::now();
                        got += 1;
                        has_served = true;
                    }
                    Err(error) => notice(&format!("error: {error:#}")),
                }
                sleep(SECOND.min(options.kill_every)).await;
            }
        }
    }

    client.close().await;
    processes.finish().await;
    Ok(if got > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints an event, prefixed with the time since `start`.

/// Returns the id of the node that is serving timestamps, if any.
pub(crate) async fn leader(client: &Client) -> Option<u32> {
    for (id, _) in client.nodes() {
        if let Ok(Ok(status)) = tokio::time::timeout(SECOND / 4, client.status(id)).await
            && status.phase == "serving"
        {
            return Some(id);
        }
    }
    None
}

//! The `local` command, which runs three nodes on this machine and shows what a client sees as leaders are
//! killed.

use std::process::ExitCode;
use std::time::Duration;

use common::options::node_list;
use common::output::{notice, result};
use common::terminate;
use tokio::time::{Instant, interval, sleep, sleep_until};
use tso::{Client, Timestamps};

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

    let nodes = node_list(processes.nodes.addresses.iter().cloned());
    result(&format!("three nodes; from another terminal: tso --nodes {nodes} get 3"));
    let client = Client::builder().nodes(processes.nodes.addresses.clone()).timeout(10 * SECOND).build()?;

    let start = Instant::now();
    let end = options.duration.map(|duration| start + duration);
    let mut kills = interval(options.kill_every);
    // The first tick completes immediately.
    kills.tick().await;

    let mut last_event = Instant::now();
    let mut dead = None;
    let mut received = 0_u64;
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
                    print_event(start, &format!("node {dead} is back"));
                }
                if has_served && let Some(leader) = leader(&client).await {
                    processes.nodes.kill(leader).await;
                    print_event(start, &format!("killed node {leader}, the leader"));
                    dead = Some(leader);
                    has_served = false;
                    last_event = Instant::now();
                }
            }
            stamp = client.get_batch(1) => {
                match stamp {
                    Ok(stamps) => {
                        print_event(start, &describe_grant(stamps, last_event.elapsed()));
                        last_event = Instant::now();
                        received += 1;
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
    Ok(if received > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints an event, prefixed with the time since `start`.
fn print_event(start: Instant, event: &str) {
    result(&format!("{:>5.1} s  {event}", start.elapsed().as_secs_f64()));
}

/// Describes a granted timestamp, and the gap before it if that was unusually long.
fn describe_grant(stamps: Timestamps, gap: Duration) -> String {
    let after = if gap > 2 * SECOND { format!(", after {gap:.1?} without") } else { String::new() };
    format!("{} of term {}{after}", stamps.first(), stamps.epoch())
}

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

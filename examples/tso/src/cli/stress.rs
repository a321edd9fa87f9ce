//! The `stress` command, which injects faults into nodes and checks the timestamps that clients get.

mod check;
mod load;

use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use common::cli::Connection;
use common::output::{Exit, result};
use common::terminate;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tso::Client;
use tso::proto::FaultsRequest;

use self::load::{History, Load};
use crate::cli::args::{Scenario, StressOptions};
use crate::cli::failure::Failure;
use crate::cli::local::leader;
use crate::cli::processes::Processes;

/// How long to wait for the first timestamp after starting the nodes.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const FAULT_INTERVAL: Duration = Duration::from_secs(2);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs a scenario and prints the results.
pub(crate) async fn run(options: StressOptions, connection: Connection) -> Result<ExitCode, Failure> {
    stress(&options, connection).await.map_err(|failure| match failure {
        Failure::Violation(_) | Failure::Stress(_) => failure,
        _ if failure.exit() == Exit::Usage => failure,
        other => Failure::Stress(other.to_string()),
    })
}

async fn stress(options: &StressOptions, connection: Connection) -> Result<ExitCode, Failure> {
    if options.scenario == Scenario::Running {
        let load = Load::start(options, &connection)?;
        let start = Instant::now();
        let requested = terminate::requested().map_err(Failure::Runtime)?;
        // Run until the duration has passed or the user interrupts.
        let _ = timeout(options.duration, requested).await;
        let end = Instant::now();
        return report(options, load.finish().await, start..end, 0);
    }

    let mut serve_options = vec!["--heartbeat", "50ms", "--election-timeout", "300ms", "--allow-faults"];
    if options.scenario == Scenario::InjectViolation {
        serve_options.push("--below-the-floor");
    }
    let mut processes = Processes::start(3, &serve_options).await?;
    let admin =
        Client::builder().nodes(processes.nodes.addresses.clone()).timeout(STARTUP_TIMEOUT).build()?;
    admin
        .get()
        .await
        .map_err(|error| Failure::Stress(format!("cannot get the first timestamp: {error:#}")))?;

    let nodes = Connection::new(processes.nodes.addresses.clone(), CALL_TIMEOUT);
    let load = Load::start(options, &nodes)?;
    let start = Instant::now();
    let injected = inject_faults(options, &mut processes, &admin, start + options.duration).await;
    let end = Instant::now();

    // Clean up even if injecting a fault failed.
    let histories = load.finish().await;
    admin.close().await;
    processes.finish().await;

    let faults = injected?;
    report(options, histories, start..end, faults)
}

/// Checks the clients' histories and prints a summary.
fn report(
    options: &StressOptions,
    histories: Vec<History>,
    period: Range<Instant>,
    faults: u32,
) -> Result<ExitCode, Failure> {
    let summary = check::check(histories, period.start.into_std(), period.end.into_std())
        .map_err(|wrong| Failure::Violation(format!("incorrect timestamp: {wrong}")))?;

    let injects_faults = !matches!(options.scenario, Scenario::Steady | Scenario::Burst | Scenario::Running);
    if summary.calls == 0 || (injects_faults && faults == 0) {
        return Err(Failure::Stress(format!(
            "inconclusive run with {} calls and {faults} faults",
            summary.calls
        )));
    }

    #[allow(clippy::cast_precision_loss)] // The count stays far below 2^53.
    let per_second = summary.timestamps as f64 / (period.end - period.start).as_secs_f64();
    result(&format!(
        "{} calls, {} timestamps ({per_second:.0}/s) in {} terms; {} calls failed; {faults} faults; longest gap {:.0?}",
        summary.calls, summary.timestamps, summary.terms, summary.failed, summary.longest_gap
    ));
    result(
        "no duplicate, no regression, and every timestamp above all that were there before it was asked for",
    );

    match options.max_gap {
        Some(max) if summary.longest_gap > max => Err(Failure::Violation(format!(
            "no timestamp was granted for {:?}, which exceeds the limit of {max:?}",
            summary.longest_gap
        ))),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Injects the scenario's faults until `end`, and returns how many were injected.
async fn inject_faults(
    options: &StressOptions,
    processes: &mut Processes,
    admin: &Client,
    end: Instant,
) -> Result<u32, Failure> {
    let mut rng = SmallRng::seed_from_u64(options.seed);
    let mut faults = 0;
    loop {
        let next = (Instant::now() + FAULT_INTERVAL).min(end);
        sleep_until(next).await;
        if next == end {
            return Ok(faults);
        }

        let Some(leader) = leader(admin).await else { continue };
        match options.scenario {
            Scenario::Steady | Scenario::Burst | Scenario::Running => continue,
            Scenario::KillerLoop | Scenario::InjectViolation => {
                processes.nodes.kill(leader).await;
                processes.spawn(leader).await?;
            }
            Scenario::FenceFaults => {
                let failures = rng.random_range(1..12);
                for (id, _) in &processes.nodes.addresses {
                    send_faults(admin, *id, FaultsRequest { failures, clock_shift_ms: 0 }).await;
                }
                if rng.random_bool(0.5) {
                    processes.nodes.kill(leader).await;
                    processes.spawn(leader).await?;
                }
            }
            Scenario::ClockJumps => {
                for (id, _) in &processes.nodes.addresses {
                    let clock_shift_ms = rng.random_range(-20_000..20_000);
                    send_faults(admin, *id, FaultsRequest { failures: 0, clock_shift_ms }).await;
                }
                if rng.random_bool(0.5) {
                    processes.nodes.kill(leader).await;
                    processes.spawn(leader).await?;
                }
            }
            Scenario::Partition => {
                processes.signal(leader, "-STOP").await?;
                sleep(ELECTION_TIMEOUT * rng.random_range(1..6)).await;
                processes.signal(leader, "-CONT").await?;
            }
        }
        faults += 1;
    }
}

/// Asks a node to inject faults. Failures are only logged, because a node that was just killed may not
/// respond.
async fn send_faults(admin: &Client, node: u32, faults: FaultsRequest) {
    let ordered = timeout(ELECTION_TIMEOUT, admin.order_faults(node, faults)).await;
    if !matches!(ordered, Ok(Ok(()))) {
        tracing::debug!("cannot inject faults into node {node}: {ordered:?}");
    }
}

//! Command-line arguments.

use std::time::Duration;

use clap::{ArgAction, Parser, Subcommand, ValueEnum};
use common::cli::{Connection, RecoverOptions};
use common::init::Init;
use common::options::{duration, run_length};
use common::output::Exit;
use raft::program::NodeOptions;
use tso::{Client, Floor};

use crate::cli::failure::Failure;
use crate::cli::recover::floor;

/// A timestamp oracle: nodes, a client, and tools.
///
/// To try it, run `tso local`. It starts three nodes, periodically kills the leader, and shows that a client
/// soon gets timestamps again.
#[derive(Debug, Parser)]
#[command(version, after_long_help = Exit::help())]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connection: Connection,

    /// Log more detail to stderr. Repeat up to three times for even more.
    #[arg(long, short, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Creates a client for the nodes in `connection`.
pub(crate) fn new_client(connection: &Connection) -> Result<Client, Failure> {
    if connection.nodes.is_empty() {
        return Err(Failure::Usage("no nodes specified: set --nodes 1=host:port,... or TSO_NODES".into()));
    }

    let client = Client::builder()
        .nodes(connection.nodes.clone())
        .timeout(connection.timeout)
        .connections(connection.options()?)
        .build()?;
    Ok(client)
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node until SIGINT or SIGTERM.
    ///
    /// The node prints `listening on <address>` when it starts serving.
    Serve(Serve),
    Init(Init),
    /// Recover from a disaster by creating a new cluster from one stopped node's directory.
    ///
    /// Use this if a majority of the nodes has changed address or is permanently lost, or to restore a
    /// backup. Stop all old nodes first, and run this command with --dry-run on each directory. Recover only
    /// the newest directory, and keep the others. If the saved high-water mark is out of date, only the
    /// clocks and --floor keep timestamps from going backwards. The cluster gets a new id, and this node is
    /// its only member. Add the other nodes with new, empty directories. Finally, restart all nodes and
    /// clients with the full list in --nodes.
    #[command(override_usage = "tso recover --data <DIRECTORY> --dry-run\n       \
                                tso recover --data <DIRECTORY> --address <HOST:PORT> --old-cluster <ID> \
                                [--floor <TIMESTAMP>]")]
    Recover(Recover),
    /// Get timestamps.
    Get {
        /// The number of timestamps.
        #[arg(default_value_t = 1)]
        count: u32,
    },
    /// Print the state of each node. Exits with 1 if no node is granting timestamps.
    Status,
    /// Measure throughput with many callers, and compare the latency of a single call with a no-op call.
    Bench(BenchOptions),
    /// Start three nodes on this machine, and watch them fail over.
    Local(LocalOptions),
    /// Inject faults into three new nodes, or use the nodes in --nodes, and check the timestamps that clients
    /// get. The exit code is 1 if a timestamp is wrong, and 3 if the test itself fails.
    Stress(StressOptions),
}

/// Options for the `serve` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) node: NodeOptions,
    /// How far timestamps may run ahead of this node's clock when no other node can confirm the time, such as
    /// `400d`.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "60s")]
    pub(crate) max_ahead: Duration,
    /// Accept commands that inject faults.
    #[arg(long, hide = true)]
    pub(crate) allow_faults: bool,
    /// Inject a bug into the oracle, to check that the stress test detects it.
    #[arg(long, hide = true)]
    pub(crate) below_the_floor: bool,
}

/// Options for the `recover` command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) node: RecoverOptions,
    /// Start above this timestamp, which should be the highest that any client of the old cluster received.
    /// You can also pass just the timestamp's millisecond part. Required if the saved mark is more than 3 s
    /// ahead of the clock.
    #[arg(long, value_parser = floor, value_name = "TIMESTAMP")]
    pub(crate) floor: Option<Floor>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BenchOptions {
    /// The duration of each phase of the benchmark.
    #[arg(long, value_parser = run_length, default_value = "3s")]
    pub(crate) duration: Duration,
    /// The number of concurrent callers in the throughput phase.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) callers: u32,
    /// How many timestamps each call gets.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) batch: u32,
    /// Start an in-memory cluster within this process, instead of using --nodes.
    #[arg(long)]
    pub(crate) in_process: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LocalOptions {
    /// Exit after this long. By default, the command runs until Ctrl-C.
    #[arg(long, value_parser = run_length, value_name = "TIME")]
    pub(crate) duration: Option<Duration>,
    /// How often to kill the leader.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "8s")]
    pub(crate) kill_every: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Inject no faults.
    Steady,
    /// Make the clients send calls in bursts, with pauses in between.
    Burst,
    /// Kill the leader every 2 s.
    KillerLoop,
    /// Inject temporary failures into reads and updates of the high-water mark, including during elections.
    FenceFaults,
    /// Make the nodes' clocks jump forwards and backwards, including during elections.
    ClockJumps,
    /// Suspend the leader to simulate a partition, and resume it after a few election timeouts.
    Partition,
    /// Make new leaders grant duplicate timestamps, to verify that the test detects them.
    InjectViolation,
    /// Check the nodes in --nodes while faults are injected externally. Ctrl-C ends the test early.
    Running,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StressOptions {
    /// Which faults to inject.
    #[arg(value_enum)]
    pub(crate) scenario: Scenario,
    #[arg(long, value_parser = run_length, default_value = "20s")]
    pub(crate) duration: Duration,
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: u32,
    /// How many timestamps each call gets.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) batch: u32,
    /// How long a client waits between its calls.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "1ms")]
    pub(crate) pause: Duration,
    /// The seed for all random choices.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Fail if clients get no timestamp for this long.
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) max_gap: Option<Duration>,
}

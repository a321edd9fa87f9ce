//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Parser, Subcommand, ValueEnum};
use common::cli::{Connection, RecoverOptions};
use common::options::duration;
use tso::{Client, Floor};

use crate::cli::failure::Failure;
use crate::cli::recover::floor;

/// A timestamp oracle: nodes, a client, and tools.
///
/// To try it, run `tso local`. It starts three nodes, kills the leader now and then, and shows that a client
/// soon gets timestamps again.
#[derive(Debug, Parser)]
#[command(version)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connection: Connection,

    /// Log more, to stderr; twice for even more.
    #[arg(long, short, global = true, action = ArgAction::Count)]
    pub(crate) verbose: u8,

    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Creates a client for the nodes in `connection`.
pub(crate) fn new_client(connection: &Connection) -> Result<Client, Failure> {
    if connection.nodes.is_empty() {
        return Err(Failure::Usage("no nodes: set --nodes 1=host:port,.. or TSO_NODES".into()));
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
    /// Run a node, until SIGINT or SIGTERM.
    ///
    /// Once it listens, it prints `listening on <address>`.
    Serve(Serve),
    /// After a disaster: turn the directory of one stopped node into a new cluster.
    ///
    /// Use it when the majority has moved to other addresses or is lost for good, and to restore a copy. Stop all old nodes
    /// first, and run it with --dry-run on each directory. Recover only the newest, and keep the other directories.
    /// Beyond the saved mark, only the clocks and --floor keep timestamps from going back.
    /// The cluster gets a new id, and this node is its only member. Add the others with new, empty directories. Last, restart
    /// all nodes and clients with the full list in --nodes.
    #[command(override_usage = "tso recover --data <DIRECTORY> --dry-run\n       \
                                tso recover --data <DIRECTORY> --address <HOST:PORT> [--floor <TIMESTAMP>]")]
    Recover(Recover),
    /// Get timestamps.
    Get {
        /// How many.
        #[arg(default_value_t = 1)]
        count: u32,
    },
    /// Print the state of each node.
    Status,
    /// Measure the throughput with many callers, the latency of a single call, and that of a call that does
    /// nothing.
    Bench(BenchOptions),
    /// Start three nodes on this machine, and watch them.
    Local(LocalOptions),
    /// Start three nodes, or use those of --nodes, inject faults, and check the timestamps that clients get.
    /// The exit code is 1 if a timestamp is wrong, and 3 if the test itself fails.
    Stress(StressOptions),
}

/// The options of a node.
#[derive(Clone, Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Serve {
    /// The id of this node.
    #[arg(long)]
    pub(crate) id: u32,
    /// Where to keep the log and the state.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) data: PathBuf,
    /// The address to listen on. The default is the address of this node among the members.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Serve `/health`, `/ready` and `/metrics` here, over HTTP.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,
    /// Wait until `raft member` adds this node to a cluster under this address, instead of starting a new
    /// cluster.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Option<String>,
    /// Vouch that this founder has never run with another directory, where the other nodes cannot confirm it. Give it for one
    /// start only: on a node that has lost its data, it can lose acknowledged writes.
    #[arg(long)]
    pub(crate) first_start: bool,
    /// How often the leader sends heartbeats.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "100ms")]
    pub(crate) heartbeat: Duration,
    /// The least time that a follower waits for the leader before it starts an election.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "1s")]
    pub(crate) election_timeout: Duration,
    /// How far ahead of the clock the log reserves timestamps.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "3s")]
    pub(crate) window_ahead: Duration,
    /// How far timestamps may be ahead of a clock that no other node can confirm, such as `400d`.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "60s")]
    pub(crate) max_ahead: Duration,
    /// Stop when stdin closes: a node of `local` must not outlive it.
    #[arg(long, hide = true)]
    pub(crate) until_stdin_closes: bool,
    /// Accept commands that inject faults.
    #[arg(long, hide = true)]
    pub(crate) allow_faults: bool,
    /// Break the oracle on purpose, so that the stress test can find it.
    #[arg(long, hide = true)]
    pub(crate) below_the_floor: bool,
}

/// The options of a recovery.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) node: RecoverOptions,
    /// Start above this timestamp: the highest that any client of the old cluster has got. Its milliseconds work, too.
    #[arg(long, value_parser = floor, value_name = "TIMESTAMP")]
    pub(crate) floor: Option<Floor>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BenchOptions {
    /// How long each part takes.
    #[arg(long, value_parser = duration, default_value = "3s")]
    pub(crate) duration: Duration,
    /// How many callers there are, in the part with many callers.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) callers: u32,
    /// How many timestamps each call gets.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) batch: u32,
    /// Start a cluster within this process, without disks, instead of using --nodes.
    #[arg(long)]
    pub(crate) in_process: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LocalOptions {
    /// End after this time. By default, it runs until Ctrl-C.
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Option<Duration>,
    /// How often to kill the leader.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "8s")]
    pub(crate) kill_every: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Inject no faults.
    Steady,
    /// Clients make calls in bursts, with pauses in between.
    Burst,
    /// The leader is killed every 2 s.
    KillerLoop,
    /// Reading or raising the mark fails for a while, even during elections.
    FenceFaults,
    /// The clocks of the nodes jump back and forth, even during elections.
    ClockJumps,
    /// The leader is suspended, as if it were cut off, until there is another leader, and then continues.
    Partition,
    /// New leaders grant timestamps that earlier ones have already granted. The test has to detect this.
    InjectViolation,
    /// Check the nodes of --nodes, while somebody else injects the faults. Ctrl-C ends the test early.
    Running,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StressOptions {
    /// Which faults to inject.
    #[arg(value_enum)]
    pub(crate) scenario: Scenario,
    #[arg(long, value_parser = duration, default_value = "20s")]
    pub(crate) duration: Duration,
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: u32,
    /// How many timestamps each call gets.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) batch: u32,
    /// How long a client waits between its calls.
    #[arg(long, value_parser = duration, value_name = "TIME", default_value = "1ms")]
    pub(crate) pause: Duration,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Fail if clients get no timestamp for this long.
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) max_gap: Option<Duration>,
}

//! Command-line arguments.

mod load;
mod output;
mod report;
mod sweep;
mod values;

use anyhow::Result;
use clap::{Parser, Subcommand};

pub(crate) use self::load::LoadArgs;
pub(crate) use self::output::OutputArgs;
pub(crate) use self::report::ReportArgs;
pub(crate) use self::sweep::{Axis, SweepArgs};
pub(crate) use self::values::display_bytes;
use crate::plan::Plan;
use crate::setup::{Kind, Scenario, Setup};

/// Generates load on servers, and measures the cost of gorums and its alternatives
///
/// The contenders are interleaved over several rounds, so that noise on the machine affects all of them
/// equally. The results are medians. Absolute numbers depend on the machine; the ratios to the baseline (the
/// "×" columns) are easier to compare.
#[derive(Parser, Debug)]
#[command(name = "gorums-bench", version, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Measure calls
    Run {
        #[command(flatten)]
        load: LoadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Measure calls for several values of one option
    Sweep {
        #[command(flatten)]
        sweep: SweepArgs,
        #[command(flatten)]
        load: LoadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Measure calls with all nodes healthy, and then with one node that accepts connections but never reads
    BlackHole {
        #[command(flatten)]
        load: LoadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Measure the memory that idle connections use per node, counting both ends
    Idle {
        #[command(flatten)]
        load: LoadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Measure how long it takes to connect to every node and get its first reply
    Connect {
        #[command(flatten)]
        load: LoadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Measure everything in docs/performance.md, and update its plots and tables
    Report(ReportArgs),
    /// Run servers that other processes can use with `--remotes`, until interrupted
    Serve {
        /// The addresses to listen on, one per node
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
        /// Which contender's servers to run
        #[arg(long, value_enum, default_value = "gorums")]
        contender: Kind,
        /// The number of worker threads; 0 selects a current-thread runtime [default: one per core]
        #[arg(long)]
        workers: Option<usize>,
    },
    /// Run the `raft bench` and `storage bench` workload against an etcd member; this leaves the
    /// `bench.5d1f7c9e/..` keys behind
    Etcd {
        /// The member's client address, without TLS
        #[arg(value_name = "HOST:PORT")]
        address: String,
        #[command(flatten)]
        load: common::load::Load,
    },
    /// List call types and contenders
    List,
    /// Run one measurement on behalf of a parent process
    #[command(name = crate::measurement::COMMAND, hide = true)]
    Measure {
        /// The measurement, as JSON
        measurement: String,
    },
    /// Run one node on behalf of a parent process
    #[command(name = crate::servers::process::COMMAND, hide = true)]
    Node,
}

/// The measurements that a command makes, and where their results go.
pub(crate) struct Measuring {
    pub(crate) plan: Plan,
    /// The option that varies, if the command is a sweep.
    pub(crate) axis: Option<Axis>,
    pub(crate) output: OutputArgs,
}

impl Command {
    /// Returns the command's measurements, or `None` if the command does not measure anything.
    pub(crate) fn measuring(&self) -> Option<Result<Measuring>> {
        let (load, output, axis) = match self {
            Self::Run { load, output }
            | Self::BlackHole { load, output }
            | Self::Idle { load, output }
            | Self::Connect { load, output } => (load, output, None),
            Self::Sweep { load, output, sweep } => (load, output, Some(sweep.axis)),
            Self::Report(_)
            | Self::Serve { .. }
            | Self::Etcd { .. }
            | Self::List
            | Self::Measure { .. }
            | Self::Node => {
                return None;
            }
        };

        let plan = match self {
            Self::Sweep { sweep, .. } => sweep.plan(load),
            Self::BlackHole { .. } => load.plan(Scenario::BlackHole).map(prepend_healthy_cells),
            Self::Idle { .. } => load.plan(Scenario::Idle),
            Self::Connect { .. } => load.plan(Scenario::Connect),
            _ => load.plan(Scenario::Calls),
        };
        Some(plan.map(|plan| Measuring { plan, axis, output: output.clone() }))
    }
}

/// Prepends a copy of each cell in which all nodes are healthy, for comparison.
fn prepend_healthy_cells(mut plan: Plan) -> Plan {
    let healthy = plan.cells.iter().map(|cell| Setup { scenario: Scenario::Calls, ..cell.clone() });
    plan.cells = healthy.chain(plan.cells.clone()).collect();
    plan
}

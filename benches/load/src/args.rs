//! The command line.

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

/// Loads servers with calls, and measures the cost of gorums and its alternatives
///
/// The contenders take turns in several rounds, so that noise on the machine affects all of them equally. The
/// results are medians. Absolute numbers depend on the machine; the ratios to the baseline (the columns "×")
/// are easier to compare.
#[derive(Parser, Debug)]
#[command(name = "gorums-bench", version, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What is done.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Measure calls
    Run {
        #[command(flatten)]
        load: LoadArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Measure calls while one option takes several values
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
    /// Measure the memory of idle connections: per node, for both ends together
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
    /// Run servers for `--remotes` of other processes, until interrupted
    Serve {
        /// The addresses to listen on, one for each node
        #[arg(required = true, value_name = "ADDRESS")]
        addresses: Vec<String>,
        /// The contender whose servers to run
        #[arg(long, value_enum, default_value = "gorums")]
        contender: Kind,
        /// Worker threads of the runtime; 0 is a current-thread runtime [default: one for each core]
        #[arg(long)]
        workers: Option<usize>,
    },
    /// Load a member of etcd as `raft bench` and `storage bench` load their stores; this overwrites the keys `bench/..`
    Etcd {
        /// The address for clients, without TLS
        #[arg(value_name = "HOST:PORT")]
        address: String,
        #[command(flatten)]
        load: common::load::Load,
    },
    /// List call types and contenders
    List,
    /// Do one measurement for another process
    #[command(name = crate::measurement::COMMAND, hide = true)]
    Measure {
        /// The measurement, as JSON
        measurement: String,
    },
    /// Be a node for another process
    #[command(name = crate::servers::process::COMMAND, hide = true)]
    Node,
}

/// What a command measures, and what becomes of the figures.
pub(crate) struct Measuring {
    pub(crate) plan: Plan,
    /// What varies, if it is a sweep.
    pub(crate) axis: Option<Axis>,
    pub(crate) output: OutputArgs,
}

impl Command {
    /// What it measures; `None` if it does something else.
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
            Self::BlackHole { .. } => load.plan(Scenario::BlackHole).map(well_first),
            Self::Idle { .. } => load.plan(Scenario::Idle),
            Self::Connect { .. } => load.plan(Scenario::Connect),
            _ => load.plan(Scenario::Calls),
        };
        Some(plan.map(|plan| Measuring { plan, axis, output: output.clone() }))
    }
}

/// The same with all nodes well, before it.
fn well_first(mut plan: Plan) -> Plan {
    let well = plan.cells.iter().map(|cell| Setup { scenario: Scenario::Calls, ..cell.clone() });
    plan.cells = well.chain(plan.cells.clone()).collect();
    plan
}

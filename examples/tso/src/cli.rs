//! The command-line entry point and logging setup.

mod args;
mod bench;
mod commands;
mod failure;
mod local;
mod processes;
mod recover;
mod serve;
mod stress;

use std::io::IsTerminal;
use std::process::ExitCode;

use tokio::runtime::Runtime;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use self::args::{Args, Command};
use self::failure::Failure;

/// Runs the program and returns its exit code.
pub(crate) fn main() -> ExitCode {
    common::errors::advise_flags();

    common::output::finish(run(common::options::parse("TSO")), Failure::exit)
}

fn run(args: Args) -> Result<ExitCode, Failure> {
    init_logging(args.verbose);
    let runtime = Runtime::new().map_err(Failure::Runtime)?;

    let connection = args.connection;
    runtime.block_on(async {
        match args.command {
            Command::Serve(options) => serve::run(options, connection).await,
            Command::Init(options) => serve::init(&options),
            Command::Recover(options) => recover::run(&options),
            Command::Local(options) => local::run(options).await,
            Command::Stress(options) => stress::run(options, connection).await,
            Command::Bench(options) => bench::run(&options, &connection).await,
            Command::Get { count } => commands::get(&connection, count).await,
            Command::Status => commands::status(&connection).await,
        }
    })
}

/// Sets up logging to stderr. By default, the log shows which node is serving, and any problems.
fn init_logging(verbose: u8) {
    use LevelFilter as Level;

    let (own, others, engine) = match verbose {
        0 => (Level::INFO, Level::WARN, Level::ERROR),
        1 => (Level::DEBUG, Level::INFO, Level::WARN),
        _ => (Level::TRACE, Level::DEBUG, Level::INFO),
    };

    let levels = Targets::new()
        .with_default(others)
        .with_target("tso", own)
        .with_target("raft", own)
        .with_target("common", own)
        .with_target("openraft", engine);
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(std::io::stderr);

    // This fails only if a subscriber is already installed, and nothing else installs one.
    let _ = tracing_subscriber::registry().with(lines.with_filter(levels)).try_init();
}

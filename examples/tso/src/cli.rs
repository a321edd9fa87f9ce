//! The command-line entry point.

mod args;
mod bench;
mod commands;
mod failure;
mod local;
mod processes;
mod recover;
mod serve;
mod stress;

use std::process::ExitCode;

use tokio::runtime::Runtime;

use self::args::{Args, Command};
use self::failure::Failure;

/// Runs the program and returns its exit code.
pub(crate) fn main() -> ExitCode {
    common::errors::advise_flags();

    common::output::finish(run(common::options::parse("TSO")), Failure::exit)
}

fn run(args: Args) -> Result<ExitCode, Failure> {
    raft::program::init_logging("tso", args.verbose);
    let runtime = Runtime::new().map_err(Failure::Runtime)?;

    let connection = args.connection;
    runtime.block_on(async {
        match args.command {
            Command::Serve(options) => {
                Ok(serve::run(&options, &connection).await.map(|()| ExitCode::SUCCESS)?)
            }
            Command::Init(options) => Ok(options.run(&raft::Storage::FILES)?),
            Command::Recover(options) => recover::run(&options),
            Command::Local(options) => local::run(options).await,
            Command::Stress(options) => stress::run(options, connection).await,
            Command::Bench(options) => bench::run(&options, &connection).await,
            Command::Get { count } => commands::get(&connection, count).await,
            Command::Status => commands::status(&connection).await,
        }
    })
}

//! The command-line entry point.

mod args;
mod bench;
mod commands;
mod config;
mod failure;
mod line;
mod local;
mod prompt;
mod recover;
mod script;
mod status;

use std::process::ExitCode;

use tokio::runtime::Runtime;

use self::args::{Args, Command};
use self::failure::Failure;

/// Runs the program and returns its exit code.
pub(crate) fn main() -> ExitCode {
    common::errors::advise_flags();

    common::output::finish(run(common::options::parse("RAFT")), Failure::exit)
}

fn run(args: Args) -> Result<ExitCode, Failure> {
    raft::program::init_logging("raft", args.verbose);
    let runtime = Runtime::new().map_err(Failure::Runtime)?;

    let connection = args.connection;
    match args.command {
        Command::Serve(options) => {
            Ok(runtime.block_on(options.run(&connection)).map(|()| ExitCode::SUCCESS)?)
        }
        Command::Init(options) => Ok(options.run(&raft::Storage::FILES)?),
        Command::Recover(options) => runtime.block_on(async { recover::run(&options) }),
        Command::Local(options) => local::run(&runtime, &options, args.verbose),
        Command::Bench(options) => runtime.block_on(bench::run(&options, &connection)),
        Command::Client(command) => runtime.block_on(async {
            let client = config::new_client(&connection)?;
            commands::run(&client, &connection, command).await.map(ExitCode::from)
        }),
    }
}

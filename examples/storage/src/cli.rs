//! The program.

mod args;
mod backup;
mod client;
mod cluster;
mod compat;
mod demo;
mod failure;
mod interceptors;
mod local;
mod logging;
mod metrics;
mod operations;
mod output;
mod serve;

use std::process::ExitCode;

use tokio::runtime::Runtime;

use self::args::{Args, Cluster, Command, Serve, log_level};
use self::failure::Failure;
use self::logging::Logs;

/// Runs the program.
pub(crate) fn main() -> ExitCode {
    match run(common::options::parse("STORAGE")) {
        Ok(code) => code,
        Err(failure) => {
            output::notice(&format!("error: {failure:#}"));
            failure.exit_code()
        }
    }
}

fn run(mut args: Args) -> Result<ExitCode, Failure> {
    let runtime = Runtime::new()?;
    let command = args.command.take();
    // A node also logs what it does; the other commands log only warnings and errors.
    let is_node = matches!(command, Some(Command::Serve(_))) || args.compat.listen.is_some();
    let usual = if is_node { 3 } else { 2 };
    let logs = Logs::start(log_level(usual, args.verbose, args.quiet), is_node);
    match command {
        None if args.compat.are_used() => runtime.block_on(compat::run(&args)),
        Some(_) if args.compat.are_used() => Err(Failure::usage(
            "--listen and --cluster do not go before a command: write `serve --listen` or `cluster --nodes`",
        )),
        None => client::run(&runtime, args, &logs),
        // Without this, the node would keep its data only in memory.
        Some(Command::Serve(Serve { data: None, .. }) | Command::Cluster(Cluster { data: None, .. }))
            if args.prompt.data.is_some() =>
        {
            Err(Failure::usage("--data before a command is for the prompt: write it after the command"))
        }
        Some(Command::Serve(options)) => {
            runtime.block_on(serve::run(options, args.connection, &args.interceptors))
        }
        Some(Command::Cluster(options)) => runtime.block_on(cluster::run(options, &args)),
        Some(Command::Backup { file, force, from: None }) => {
            runtime.block_on(backup::save(&args.connection, &file, force))
        }
        Some(Command::Backup { file, force, from: Some(directory) }) => {
            backup::save_directory(&directory, &file, force)
        }
        Some(Command::PutFile { key, file }) => {
            runtime.block_on(client::put_file(&args.connection, key, &file))
        }
        Some(Command::GetFile { key, file }) => {
            runtime.block_on(client::get_file(&args.connection, key, file))
        }
        Some(Command::Health) => runtime.block_on(client::health(&args.connection)),
        Some(Command::Restore { file }) => runtime.block_on(backup::restore(&args.connection, &file)),
        Some(Command::Bench(options)) => runtime.block_on(client::bench(options, &args.connection)),
        Some(Command::Top { every }) => runtime.block_on(client::top(&args.connection, every)),
        Some(Command::Store(command)) => {
            runtime.block_on(client::operation(&args.connection, command, args.json))
        }
    }
}

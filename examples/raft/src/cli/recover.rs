//! The `recover` command, which turns a data directory into a new cluster or reports its contents.

use std::process::ExitCode;

use common::cli::RecoverOptions;
use common::output;
use raft::{NoApplication, Storage};

use crate::cli::failure::Failure;

/// Runs the `recover` command. This needs a Tokio runtime, although it does not connect to any node.
pub(crate) fn run(options: &RecoverOptions) -> Result<ExitCode, Failure> {
    let data = &options.data;
    let report = match options.new_address()? {
        None => Storage::inspect(data, &NoApplication).map(|inspection| inspection.to_string()),
        Some(address) => Storage::in_existing_directory(data)
            .and_then(|storage| storage.recover(address, NoApplication))
            .map(|recovered| recovered.next_steps(data)),
    };
    let report = report.map_err(|error| Failure::Recover { data: data.clone(), error })?;

    output::result(&report);
    Ok(ExitCode::SUCCESS)
}

//! The `recover` command, which turns a data directory into a new cluster or reports its contents.

use std::process::ExitCode;

use common::cli::RecoverOptions;
use common::output;
use raft::{NoApplication, Storage};

use crate::cli::failure::Failure;

/// Runs the `recover` command. This needs a Tokio runtime.
pub(crate) fn run(options: &RecoverOptions) -> Result<ExitCode, Failure> {
    let data = &options.data;
    let failed = |error| options.failed(error);

    let new_address = options.new_address()?;
    let inspection = Storage::inspect(data, &NoApplication).map_err(failed)?;

    match new_address {
        None => output::result(&inspection.to_string()),
        Some(address) => {
            inspection.check_recovery(options.old_cluster).map_err(failed)?;
            if !options.ignore_running_nodes {
                inspection.check_members_have_stopped().map_err(failed)?;
            }
            // Release the inspection's file locks before opening the storage.
            drop(inspection);

            let storage = Storage::in_existing_directory(data).map_err(failed)?;
            let recovered = storage.recover(address, NoApplication).map_err(failed)?;
            output::done(&recovered.next_steps(data));
        }
    }
    Ok(ExitCode::SUCCESS)
}

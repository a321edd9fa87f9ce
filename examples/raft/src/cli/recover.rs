//! Turns a directory into a new cluster, or only reports what it contains.

use std::process::ExitCode;

use common::output;
use gorums::Configuration;
use raft::{NoApplication, Storage};

use crate::cli::args::Recover;
use crate::cli::failure::Failure;

/// Needs a runtime, but dials nobody.
pub(crate) fn run(Recover { data, address, dry_run }: Recover) -> Result<ExitCode, Failure> {
    if let Some(address) = &address {
        // Refuses an invalid address before anything is changed.
        Configuration::builder().node(1_u32, address.clone()).connect_lazy()?;
    }
    let report = if dry_run {
        Storage::inspect(&data, &NoApplication).map(|inspection| inspection.to_string())
    } else {
        let address = address.ok_or_else(|| {
            Failure::Usage(
                "give --dry-run to find the newest directory, and then --address to recover it".into(),
            )
        })?;
        Storage::in_existing_directory(&data)
            .and_then(|storage| storage.recover(address, NoApplication))
            .map(|recovered| recovered.next_steps(&data))
    };
    output::result(&report.map_err(|error| Failure::Recover { data, error })?);
    Ok(ExitCode::SUCCESS)
}

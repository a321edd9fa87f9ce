//! Turns a directory into a new cluster.

use std::process::ExitCode;

use common::output;
use gorums::Configuration;
use raft::{NoApplication, Storage};

use crate::cli::args::Recover;
use crate::cli::failure::Failure;

/// Needs a runtime, but dials nobody.
pub(crate) fn run(Recover { data, address }: Recover) -> Result<ExitCode, Failure> {
    // Refuses an invalid address before anything is changed.
    Configuration::builder().node(1_u32, address.clone()).connect_lazy()?;
    let recovered =
        Storage::in_existing_directory(&data).and_then(|storage| storage.recover(address, NoApplication));
    let recovered = recovered.map_err(|error| Failure::Recover { data: data.clone(), error })?;
    output::result(&recovered.next_steps(&data));
    Ok(ExitCode::SUCCESS)
}

//! Options for the `recover` command.

use std::fmt::Display;
use std::path::PathBuf;

use gorums::{ClusterId, Configuration};

use crate::cli::error::SetupError;

/// Options for the `recover` command.
#[derive(Clone, Debug, clap::Args)]
pub struct RecoverOptions {
    /// The node's data directory. Recovery modifies it in place, unless you pass --dry-run.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: PathBuf,
    /// The node's address in the new cluster. Required without --dry-run.
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// The id of the cluster that this recovery ends, as printed by --dry-run. Required, so that a command
    /// that is left in a start script fails.
    // This is not --cluster-id, which the environment or the configuration file may set to the current id.
    #[arg(long, value_name = "ID")]
    pub old_cluster: Option<ClusterId>,
    /// Recover the directory even if a member's address accepts connections, for example to make a separate
    /// copy of a running cluster.
    #[arg(long)]
    pub ignore_running_nodes: bool,
    /// Print the term and index of the last log entry, without changing anything. The newest directory is the
    /// one with the highest term; ties are broken by the highest index.
    #[arg(long)]
    dry_run: bool,
}

impl RecoverOptions {
    /// Describes a failure to recover the directory.
    pub fn failed(&self, error: impl Display) -> SetupError {
        SetupError::Failed(format!("cannot recover {}: {error}", self.data.display()))
    }

    /// Returns the node's address in the new cluster, or `None` for a dry run.
    ///
    /// This must be called within a Tokio runtime, although it does not connect to any node.
    ///
    /// # Errors
    ///
    /// Fails if the address is invalid, or if it is missing and this is not a dry run.
    pub fn new_address(&self) -> Result<Option<String>, SetupError> {
        if let Some(address) = &self.address {
            // The configuration is built only to validate the address.
            Configuration::builder().node(1_u32, address.clone()).connect_lazy()?;
        }

        match &self.address {
            _ if self.dry_run => Ok(None),
            Some(address) => Ok(Some(address.clone())),
            None => Err(SetupError::Usage(
                "pass --dry-run to find the newest directory, then --address to recover it",
            )),
        }
    }
}

//! Options for the `report` command.

use std::path::PathBuf;

use clap::Args;

/// Options for generating the performance report.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReportArgs {
    /// Run minimal measurements as a smoke test
    #[arg(long)]
    pub(crate) quick: bool,
    /// Run only the named sections; each name appears in a comment above that section's table in --page
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// The directory for the plots, the tables and the results as JSON
    #[arg(long, value_name = "DIRECTORY", default_value = "docs/performance")]
    pub(crate) out: PathBuf,
    /// The page in which to replace the tables between `<!-- figures: NAME -->` and `<!-- end -->`. Tables
    /// without such markers are written to separate files
    #[arg(long, value_name = "FILE", default_value = "docs/performance.md")]
    pub(crate) page: PathBuf,
    /// Reuse the results of an earlier report instead of measuring
    #[arg(long)]
    pub(crate) redraw: bool,
    /// Hide the progress bar
    #[arg(long, short)]
    pub(crate) quiet: bool,
}

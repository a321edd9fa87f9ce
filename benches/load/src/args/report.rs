//! The report.

use std::path::PathBuf;

use clap::Args;

/// Options of the report.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReportArgs {
    /// Measure as little as possible, to check that everything works
    #[arg(long)]
    pub(crate) quick: bool,
    /// Only these sections, by name; the page has each name in a comment above its table
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// The directory for the plots, the tables and the results as JSON
    #[arg(long, value_name = "DIRECTORY", default_value = "docs/performance")]
    pub(crate) out: PathBuf,
    /// The page in which to replace the tables between `<!-- figures: NAME -->` and `<!-- end -->`. Tables that
    /// have no such place are written to separate files
    #[arg(long, value_name = "FILE", default_value = "docs/performance.md")]
    pub(crate) page: PathBuf,
    /// Measure nothing, and use the results of an earlier report
    #[arg(long)]
    pub(crate) redraw: bool,
    /// Show no progress
    #[arg(long, short)]
    pub(crate) quiet: bool,
}

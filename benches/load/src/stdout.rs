//! Writing to standard output.

use std::io::{self, Write};

use anyhow::{Context, Result};

/// Writes one or more lines to stdout. A broken pipe is not treated as an error.
pub(crate) fn print(text: &str) -> Result<()> {
    match writeln!(io::stdout().lock(), "{}", text.trim_end()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.context("cannot write to stdout"),
    }
}

//! The standard output.

use std::io::{self, Write};

use anyhow::{Context, Result};

/// Writes a line, or several, to stdout. That nobody reads any more is no error.
pub(crate) fn print(text: &str) -> Result<()> {
    match writeln!(io::stdout().lock(), "{}", text.trim_end()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.context("cannot write to stdout"),
    }
}

//! The `tso` command: runs a node or a client of the timestamp oracle. See `tso --help` for details.

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}

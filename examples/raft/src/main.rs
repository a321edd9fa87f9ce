//! The `raft` command: runs a node or a client of the replicated store. See `raft --help` for details.

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
